import{i as e,v}from"./index-CslYnu6a.js";import{r}from"./values-CuOLmOai.js";import{n,r as i,t}from"./store-CgELMTcI.js";import{r as o}from"./catalog-DKIpjKyB.js";var s=[{title:`One question over every engine`,sql:`-- Packages that use zlib, mention profiling and are near Berlin, nearest in meaning first
WITH hits AS (
  SELECT id, name, location, embedding <=> (SELECT embedding FROM packages WHERE name = 'liblldb-13') AS distance
  FROM packages
  WHERE id IN (SELECT id FROM GRAPH_TABLE (debian MATCH (z WHERE z.name = 'zlib1g')<-[]-{1,3}(p) COLUMNS (p.id)))
    AND text_match(packages, '(memory OR performance) AND (debug* OR profil* OR analy*)')
    AND ST_DWithin(location, ST_Point(13.4, 52.5), 1500000)
  ORDER BY distance LIMIT 5)
SELECT name, (SELECT sum(count) FROM downloads WHERE package = hits.id) AS downloads,
  round(distance::numeric, 3) AS distance, d.debian.section::text, location
FROM hits JOIN details d USING (id) ORDER BY hits.distance`},{title:`A chart`,sql:`SELECT section, count(*) AS packages
FROM packages GROUP BY 1 ORDER BY 2 DESC LIMIT 20`},{title:`A map`,sql:`SELECT name, place, location FROM packages`},{title:`A graph`,sql:`SELECT from_name, to_name FROM depends
WHERE to_name IN ('libcurl4', 'libpng16-16', 'zlib1g') LIMIT 60`}],c=({isDemo:e,tables:v})=>e?s:v.slice(0,4).map(e=>({title:e.label,sql:`SELECT * FROM ${o(e)} LIMIT 100`})),l=new t(void 0),u=new t(void 0),d=new t(void 0);function f(v,{sql:n,params:i=[]},t){l.set({sql:n,params:i.map(e=>e===null?null:r(e))}),u.set({view:t}),e(v)}var p=100,m=5e4,h=(e,{user:v,database:r})=>`${e}.${JSON.stringify([v,r])}`,g=e=>!/\b(password|secret)\b/i.test(e.sql)&&JSON.stringify(e).length<m,_=(e,v)=>n(h(`draft`,e),{sql:v?.isDemo?c(v)[0].sql:``,params:[]});function a(e,v){l.set(v),i(h(`draft`,e),g(v)?v:null)}var y=e=>n(h(`history`,e),[]),b=e=>i(h(`history`,e),null);function x(e,v,r){if(!g(v))return;let n=y(e).filter(({sql:e})=>e!==v.sql);i(h(`history`,e),[{...v,outcome:r,at:Date.now()},...n].slice(0,p))}var S=(e,{params:r})=>({sql:e,params:Array.from({length:v(e)},(e,v)=>r[v]===void 0?``:r[v])});function C(e,v,r,n=``){if(!r||!e.position||e.position<=n.length)return;let i=[...r.sql].slice(0,e.position-1-n.length).join(``);return{text:v,offset:r.from+i.length,message:e.message}}export{d as a,f as c,S as d,c as f,_ as i,u as l,l as n,y as o,a as r,C as s,b as t,x as u};