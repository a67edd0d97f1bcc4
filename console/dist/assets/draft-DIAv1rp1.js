import{J as e,i as t}from"./index-BTqcCBjX.js";import{r}from"./values-CuOLmOai.js";import{n,r as i,t as a}from"./store-CgELMTcI.js";import{r as o}from"./catalog-Ck60163Q.js";var s=[{title:`One question over every engine`,sql:`-- Packages that use zlib, mention profiling and are near Berlin, nearest in meaning first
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
WHERE to_name IN ('libcurl4', 'libpng16-16', 'zlib1g') LIMIT 60`}],c=({isDemo:e,tables:t})=>e?s:t.slice(0,4).map(e=>({title:e.label,sql:`SELECT * FROM ${o(e)} LIMIT 100`})),l=new a(void 0),u=new a(void 0),d=new a(void 0);function f(e,{sql:n,params:i=[]},a){l.set({sql:n,params:i.map(e=>e===null?null:r(e))}),u.set({view:a}),t(e)}var p=100,m=5e4,h=(e,{user:t,database:r})=>`${e}.${JSON.stringify([t,r])}`,g=e=>!/\b(password|secret)\b/i.test(e.sql)&&JSON.stringify(e).length<m,_=(e,t)=>n(h(`draft`,e),{sql:t?.isDemo?c(t)[0].sql:``,params:[]});function v(e,t){l.set(t),i(h(`draft`,e),g(t)?t:null)}var y=e=>n(h(`history`,e),[]),b=e=>i(h(`history`,e),null);function x(e,t,r){if(!g(t))return;let n=y(e).filter(({sql:e})=>e!==t.sql);i(h(`history`,e),[{...t,outcome:r,at:Date.now()},...n].slice(0,p))}var S=(t,{params:r})=>({sql:t,params:Array.from({length:e(t)},(e,t)=>r[t]===void 0?``:r[t])});function C(e,t,r,n=``){if(!r||!e.position||e.position<=n.length)return;let i=[...r.sql].slice(0,e.position-1-n.length).join(``);return{text:t,offset:r.from+i.length,message:e.message}}export{d as a,f as c,S as d,c as f,_ as i,u as l,l as n,y as o,v as r,C as s,b as t,x as u};