-- A part of a PL/pgSQL block. It sets `present` to a digest and a name for each definition that is dropped with the columns
-- `names` of the table `root`, or must be dropped before them. The result is the same in a restored dump. So it has no OIDs,
-- and does not tell the roles `usual_owners` apart. Each of `parts` is the hash of a property, and the name of its object.
tables := ARRAY(SELECT root::oid UNION SELECT relid::oid FROM pg_partition_tree(root));

-- What depends on the columns, at any depth. For routines, policies, statistics and WHEN, pg_depend names only the table.
WITH RECURSIVE dependents (class, id) AS (
    SELECT classid::oid, objid FROM (
        SELECT classid, objid FROM pg_depend JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid
        WHERE refobjid = ANY (tables) AND attname::text = ANY (names) AND classid <> 'pg_attrdef'::regclass
        UNION ALL SELECT classid, objid FROM pg_depend WHERE refobjid = ANY (tables) AND classid = 'pg_proc'::regclass
        UNION ALL SELECT class, id FROM unnest(names) n, (
            SELECT 'pg_policy'::regclass::oid, oid, polrelid, concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy
            UNION ALL SELECT 'pg_trigger'::regclass::oid, oid, tgrelid, substring(pg_get_triggerdef(oid) FROM ' WHEN .*') FROM pg_trigger
            UNION ALL SELECT 'pg_statistic_ext'::regclass::oid, oid, stxrelid, pg_get_statisticsobjdef(oid) FROM pg_statistic_ext
        ) t (class, id, rel, body) WHERE rel = ANY (tables) AND strpos(body, quote_ident(n)) > 0) direct
    UNION SELECT classid::oid, objid FROM dependents JOIN (
        SELECT refclassid, refobjid, classid, objid FROM pg_depend
        UNION ALL SELECT classid, objid, refclassid, refobjid FROM pg_depend WHERE classid = 'pg_rewrite'::regclass AND deptype = 'i'
    ) edges ON refclassid = class AND refobjid = id)
-- Partitions come and go with their copies of indexes, constraints and triggers.
SELECT array_agg(class), array_agg(id) INTO classes, ids FROM dependents
WHERE class <> 'pg_type'::regclass AND (class, id) NOT IN (
    SELECT classid, objid FROM pg_depend WHERE deptype = 'P' OR deptype = 'i' AND classid = 'pg_rewrite'::regclass
    UNION ALL SELECT classid, objid FROM pg_depend WHERE deptype = 'i' AND refclassid = 'pg_constraint'::regclass AND objid IN (SELECT inhrelid FROM pg_inherits)
    UNION ALL SELECT 'pg_constraint'::regclass::oid, oid FROM pg_constraint WHERE coninhcount > 0 OR conparentid <> 0);

-- The lock of the table does not stop GRANT, REVOKE or OWNED BY. Setting an object's comment again locks its definition.
DECLARE locking text; BEGIN FOR locking IN
    SELECT format('COMMENT ON %s %s IS %L', kind, name, obj_description(id, catalog)) FROM (
        SELECT oid, CASE relkind WHEN 'm' THEN 'MATERIALIZED VIEW' WHEN 'v' THEN 'VIEW' ELSE 'TABLE' END, oid::regclass::text, 'pg_class', relowner
        FROM pg_class WHERE (oid = ANY (ids) AND relkind IN ('v', 'm') OR oid = root) AND relpersistence <> 't'
        UNION ALL SELECT oid, 'ROUTINE', oid::regprocedure::text, 'pg_proc', proowner FROM pg_proc WHERE oid = ANY (ids)
    ) o (id, kind, name, catalog, owner) WHERE pg_has_role(owner, 'USAGE') ORDER BY id
LOOP EXECUTE locking; END LOOP; END;

WITH columns AS (SELECT * FROM pg_attribute WHERE attrelid = ANY (tables) AND attnum > 0 AND NOT attisdropped),
facts (id, what, body) AS (
    SELECT attrelid, 'the order of the columns', string_agg(quote_ident(attname), ',' ORDER BY attnum) FROM (
        SELECT *, bool_or(attname::text = ANY (names)) OVER (PARTITION BY attrelid ORDER BY attnum)
        AND bool_or(starts_with(attname, 'ndb_new_')) OVER (PARTITION BY attrelid ORDER BY attnum DESC) AS moves FROM columns) c
    WHERE moves GROUP BY attrelid
    UNION ALL SELECT attrelid, format('%s of column %I', what, attname), body FROM columns, LATERAL (VALUES
        ('the definition', concat_ws(' ', format_type(atttypid, atttypmod), attcollation::regcollation, attnotnull, attidentity,
            attgenerated, attstorage, attcompression, attstattarget, attoptions)),
        ('the default', (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)),
        ('the mask', (SELECT expression FROM ndb_masks WHERE relid = attrelid AND column_name = attname)),
        ('the comment', col_description(attrelid, attnum))) v (what, body) WHERE attname::text = ANY (names) AND body IS NOT NULL
    UNION ALL SELECT attrelid, format('a privilege on column %I', attname), concat_ws(' ', grantee::regrole, privilege_type, is_grantable)
    FROM columns, aclexplode(attacl) WHERE attname::text = ANY (names))
-- A partition counts only where it differs from the table.
SELECT array_agg(format('%s%s of %s', md5(body), what, id::regclass)) INTO parts
FROM (SELECT *, bool_or(id = root) OVER (PARTITION BY what, body) AS is_of_root FROM facts) f WHERE id = root OR NOT is_of_root;

parts := parts || ARRAY(
    SELECT format('%sthe embedding of column %I', md5(concat_ws(' ', source_column, model)), column_name) FROM ndb_embeddings, unnest(names) n
    WHERE format('%I.%I', schema_name, table_name) = root::text AND (column_name = n OR strpos(source_column, n) > 0)
    UNION ALL SELECT format('%san option of %s', md5(setting), root) FROM pg_class, unnest(reloptions) setting
    WHERE oid = root AND regexp_split_to_array(split_part(setting, '=', 2), '[", ]+') && names);

parts := parts || ARRAY(SELECT md5(concat(CASE class
    WHEN 'pg_constraint'::regclass THEN pg_get_constraintdef(id)
    WHEN 'pg_rewrite'::regclass THEN pg_get_ruledef(id)
    WHEN 'pg_trigger'::regclass THEN (SELECT concat_ws(' ', pg_get_triggerdef(oid), tgenabled) FROM pg_trigger WHERE oid = id)
    WHEN 'pg_statistic_ext'::regclass THEN (SELECT concat_ws(' ', pg_get_statisticsobjdef(oid), stxstattarget) FROM pg_statistic_ext WHERE oid = id)
    WHEN 'pg_policy'::regclass THEN (SELECT concat_ws(' ', polcmd, polpermissive, pg_get_expr(polqual, polrelid), '/', pg_get_expr(polwithcheck, polrelid),
        ARRAY(SELECT r::regrole::text COLLATE "C" FROM unnest(polroles) r ORDER BY 1)) FROM pg_policy WHERE oid = id)
    WHEN 'pg_proc'::regclass THEN (SELECT pg_get_functiondef(oid) FROM pg_proc WHERE oid = id AND prokind <> 'a')
    WHEN 'pg_class'::regclass THEN concat(
        (SELECT concat_ws(' ', pg_get_indexdef(indexrelid), indisreplident, indisclustered) FROM pg_index WHERE indexrelid = id),
        (SELECT concat_ws(' ', pg_get_viewdef(oid), reloptions) FROM pg_class WHERE oid = id AND relkind IN ('v', 'm')))
    END)) || pg_describe_object(class, id, 0) FROM unnest(classes, ids) u (class, id));

parts := parts || ARRAY(SELECT md5(body) || pg_describe_object(class, id, 0) FROM unnest(classes, ids) u (class, id) JOIN (
    SELECT objoid, concat_ws(' ', objsubid, description) FROM pg_description WHERE objoid = ANY (ids)
    UNION ALL SELECT adrelid, concat_ws(' ', adnum, pg_get_expr(adbin, adrelid)) FROM pg_attrdef WHERE adrelid = ANY (ids)
    UNION ALL SELECT id, 'opened' FROM unnest(classes, ids) u (class, id), ndb_restricted_access
    WHERE object = (pg_identify_object(class, id, 0)).identity
    UNION ALL SELECT id, CASE WHEN grantee IS DISTINCT FROM owner THEN concat_ws(' ', part, grantee::regrole, privilege_type, is_grantable)
        WHEN pg_get_userbyid(owner) <> ALL (usual_owners) THEN owner::regrole::text END FROM (
        SELECT oid, 0, relowner, coalesce(relacl, acldefault('r', relowner)) FROM pg_class WHERE oid = ANY (ids) AND relkind IN ('v', 'm')
        UNION ALL SELECT attrelid, attnum, NULL, attacl FROM pg_attribute WHERE attrelid = ANY (ids)
        UNION ALL SELECT oid, 0, proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc WHERE oid = ANY (ids)
    ) a (id, part, owner, acl), aclexplode(acl)) properties (id, body) USING (id) WHERE body IS NOT NULL);

present := ARRAY(SELECT left(md5(string_agg(part, ',' ORDER BY part COLLATE "C")), 12) || ' ' || substr(part, 33)
    FROM unnest(parts) part GROUP BY substr(part, 33) ORDER BY substr(part, 33) COLLATE "C");
