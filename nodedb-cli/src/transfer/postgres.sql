-- The queries that describe a PostgreSQL database. A line that begins with "-- # " names a section.
-- Each query is run with the section "shared" in front. Those of "before" and "after" give an object and a statement.
-- Two more fields may follow: a lesser form of the statement, and whether it must wait until a subscription has ended.

-- # shared
WITH schemas AS (
    SELECT oid, quote_ident(nspname) AS name FROM pg_namespace
    WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
), of_extensions AS (
    SELECT classid, objid FROM pg_depend WHERE deptype = 'e'
), relations AS (
    SELECT c.*, s.name || '.' || quote_ident(relname) AS name
    FROM pg_class c JOIN schemas s ON s.oid = relnamespace
    WHERE c.oid NOT IN (SELECT objid FROM of_extensions WHERE classid = 'pg_class'::regclass)
), types AS (
    SELECT t.*, s.name || '.' || quote_ident(typname) AS name
    FROM pg_type t JOIN schemas s ON s.oid = typnamespace
    WHERE t.oid NOT IN (SELECT objid FROM of_extensions WHERE classid = 'pg_type'::regclass)
), routines AS (
    SELECT p.oid, prokind, proacl, prosecdef, s.name || '.' || quote_ident(proname) AS name
    FROM pg_proc p JOIN schemas s ON s.oid = pronamespace
    WHERE p.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype IN ('e', 'i'))
), sequences AS (
    SELECT r.name, r.oid, format_type(seqtypid, NULL) AS data_type, d.deptype, d.refobjid, d.refobjsubid,
        format('INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s', seqincrement, seqmin, seqmax, seqstart,
            seqcache, CASE WHEN seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END) AS options
    FROM pg_sequence JOIN relations r ON r.oid = seqrelid
    LEFT JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = seqrelid AND d.deptype IN ('a', 'i')
        AND d.refobjsubid > 0
)
-- # before
SELECT 'schema ' || name, 'CREATE SCHEMA IF NOT EXISTS ' || name FROM schemas WHERE name <> 'public' ORDER BY oid;
SELECT 'extension ' || extname, format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %s', extname, s.name)
FROM pg_extension e JOIN schemas s ON s.oid = extnamespace ORDER BY e.oid;
SELECT 'type ' || name, format('CREATE TYPE %s AS ENUM (%s)', name,
    (SELECT string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid))
FROM types t WHERE typtype = 'e' ORDER BY oid;
SELECT 'domain ' || name, concat('CREATE DOMAIN ', name, ' AS ', format_type(typbasetype, typtypmod),
    ' DEFAULT ' || typdefault, CASE WHEN typnotnull THEN ' NOT NULL' END)
FROM types WHERE typtype = 'd' ORDER BY oid;
SELECT 'type ' || name, format('CREATE TYPE %s AS (%s)', name,
    (SELECT string_agg(quote_ident(attname) || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum)
     FROM pg_attribute WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped))
FROM relations r WHERE relkind = 'c' ORDER BY oid;
SELECT 'sequence ' || name, format('CREATE SEQUENCE %s AS %s %s', name, data_type, options)
FROM sequences WHERE deptype IS DISTINCT FROM 'i' ORDER BY oid;
SELECT 'routine ' || name, pg_get_functiondef(oid) FROM routines WHERE prokind IN ('f', 'p') ORDER BY oid;
SELECT format('constraint %I of domain %s', conname, t.name),
    format('ALTER DOMAIN %s ADD CONSTRAINT %I %s', t.name, conname, pg_get_constraintdef(c.oid))
FROM pg_constraint c JOIN types t ON t.oid = contypid WHERE contype = 'c' AND convalidated ORDER BY c.oid;

-- # tables
SELECT r.name,
    (SELECT format('CONSTRAINT %I %s', conname, pg_get_constraintdef(c.oid))
     FROM pg_constraint c WHERE conrelid = r.oid AND contype = 'p'),
    CASE WHEN relkind = 'p' THEN pg_get_partkeydef(r.oid) END,
    quote_ident(attname), format_type(atttypid, atttypmod),
    CASE WHEN attcollation <> t.typcollation
        THEN concat(nullif(collnamespace::regnamespace::text, 'pg_catalog') || '.', quote_ident(collname)) END,
    CASE WHEN attgenerated <> '' THEN pg_get_expr(adbin, adrelid) END, attnotnull
FROM relations r
LEFT JOIN pg_attribute ON attrelid = r.oid AND attnum > 0 AND NOT attisdropped
LEFT JOIN pg_type t ON t.oid = atttypid
LEFT JOIN pg_collation l ON l.oid = attcollation
LEFT JOIN pg_attrdef ON adrelid = r.oid AND adnum = attnum
WHERE relkind IN ('r', 'p') ORDER BY r.oid, attnum;

-- # after
SELECT format('the default of %s.%I', name, attname),
    format('ALTER TABLE %s ALTER %I SET DEFAULT %s', name, attname, pg_get_expr(adbin, adrelid))
FROM relations r JOIN pg_attribute ON attrelid = r.oid JOIN pg_attrdef ON adrelid = r.oid AND adnum = attnum
WHERE relkind IN ('r', 'p', 'v') AND attgenerated = '' ORDER BY r.oid, attnum;
SELECT CASE deptype WHEN 'i' THEN 'the identity of ' ELSE 'the sequence of ' END || format('%s.%I', r.name, attname),
    CASE deptype WHEN 'i' THEN format('ALTER TABLE %s ALTER %I ADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s)',
        r.name, attname, CASE attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, s.name, options)
    ELSE format('ALTER SEQUENCE %s OWNED BY %s.%I', s.name, r.name, attname) END
FROM sequences s JOIN relations r ON r.oid = refobjid JOIN pg_attribute ON attrelid = r.oid AND attnum = refobjsubid
ORDER BY s.oid;
SELECT format('%s as a partition of %s', r.name, p.name),
    format('ALTER TABLE %s ATTACH PARTITION %s %s', p.name, r.name, pg_get_expr(r.relpartbound, r.oid))
FROM pg_inherits JOIN relations r ON r.oid = inhrelid JOIN relations p ON p.oid = inhparent
WHERE p.relkind = 'p' ORDER BY r.oid;
SELECT format('constraint %I of domain %s', conname, t.name),
    format('ALTER DOMAIN %s ADD CONSTRAINT %I %s', t.name, conname, pg_get_constraintdef(c.oid)), NULL, true
FROM pg_constraint c JOIN types t ON t.oid = contypid WHERE contype = 'c' AND NOT convalidated ORDER BY c.oid;
SELECT 'view ' || name, concat('CREATE ', CASE relkind WHEN 'm' THEN 'MATERIALIZED ' END, 'VIEW ', name,
    CASE relkind WHEN 'v' THEN ' WITH (' || array_to_string(reloptions, ', ') || ')' END, ' AS ',
    rtrim(pg_get_viewdef(oid), ';'), CASE WHEN NOT relispopulated THEN ' WITH NO DATA' END)
FROM relations WHERE relkind IN ('v', 'm') ORDER BY oid;
SELECT 'index ' || r.name, CASE r.relkind WHEN 'I' THEN replace(pg_get_indexdef(r.oid), ' ON ONLY ', ' ON ')
    ELSE pg_get_indexdef(r.oid) END
FROM pg_index JOIN relations r ON r.oid = indexrelid JOIN relations t ON t.oid = indrelid
WHERE indisvalid AND NOT r.relispartition
    AND r.oid NOT IN (SELECT conindid FROM pg_constraint WHERE contype IN ('p', 'u', 'x'))
ORDER BY r.oid;
SELECT format('constraint %I of %s', conname, name),
    format('ALTER TABLE %s ADD CONSTRAINT %I %s', name, conname, pg_get_constraintdef(c.oid)), NULL,
    -- With these, a table's first copy would have to fit in memory.
    NOT convalidated OR contype = 'x' OR contype = 'u' AND condeferrable
FROM pg_constraint c JOIN relations r ON r.oid = conrelid
WHERE relkind IN ('r', 'p') AND contype IN ('c', 'u', 'x', 'f') AND conparentid = 0 AND (conislocal OR NOT relispartition)
ORDER BY contype = 'f', c.oid;
SELECT format('trigger %I of %s', tgname, name), pg_get_triggerdef(t.oid)
FROM pg_trigger t JOIN relations r ON r.oid = tgrelid
WHERE NOT tgisinternal
    AND t.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND deptype = 'P')
ORDER BY t.oid;
SELECT format('the state of trigger %I of %s', tgname, name), format('ALTER TABLE %s %s TRIGGER %I', name,
    CASE tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'ENABLE ALWAYS' END, tgname),
    NULL, tgenabled <> 'D'
FROM pg_trigger t JOIN relations r ON r.oid = tgrelid WHERE NOT tgisinternal AND tgenabled <> 'O' ORDER BY t.oid;
SELECT format('policy %I of %I.%I', policyname, schemaname, tablename),
    concat(format('CREATE POLICY %I ON %I.%I AS %s FOR %s TO ', policyname, schemaname, tablename, permissive, cmd),
        (SELECT string_agg(quote_ident(role), ', ') FROM unnest(roles) AS role),
        ' USING (' || qual || ')', ' WITH CHECK (' || with_check || ')'),
    CASE permissive WHEN 'RESTRICTIVE' THEN format('CREATE POLICY %I ON %I.%I AS RESTRICTIVE FOR %s %s (false)',
        policyname, schemaname, tablename, cmd, CASE cmd WHEN 'INSERT' THEN 'WITH CHECK' ELSE 'USING' END) END
FROM pg_policies ORDER BY 1;
SELECT 'row security of ' || name, concat('ALTER TABLE ', name, ' ENABLE ROW LEVEL SECURITY',
    CASE WHEN relforcerowsecurity THEN ', FORCE ROW LEVEL SECURITY' END)
FROM relations WHERE relrowsecurity ORDER BY oid;
SELECT 'the comment on ' || concat(name, '.' || quote_ident(attname)),
    format('COMMENT ON %s %s IS %L', CASE WHEN objsubid > 0 THEN 'COLUMN' WHEN relkind = 'v' THEN 'VIEW'
        WHEN relkind = 'm' THEN 'MATERIALIZED VIEW' WHEN relkind = 'S' THEN 'SEQUENCE'
        WHEN relkind IN ('i', 'I') THEN 'INDEX' ELSE 'TABLE' END, concat(name, '.' || quote_ident(attname)), description)
FROM pg_description JOIN relations r ON r.oid = objoid AND classoid = 'pg_class'::regclass
LEFT JOIN pg_attribute ON attrelid = r.oid AND attnum = objsubid ORDER BY r.oid, objsubid;
SELECT 'the privileges on routine ' || name,
    format('REVOKE ALL ON ROUTINE %s(%s) FROM PUBLIC', name, pg_get_function_identity_arguments(oid))
FROM routines WHERE prokind IN ('f', 'p') AND (',' || array_to_string(proacl, ',')) NOT LIKE '%,=X%' ORDER BY oid;

-- # sequences
SELECT name, quote_literal(name) FROM sequences ORDER BY oid;

-- # published
SELECT name, greatest(reltuples, 0)::int8 FROM relations WHERE relkind = 'r' AND relpersistence = 'p' ORDER BY oid;
-- A partitioned table stands for its later partitions too. Without a key, those would refuse updates.
SELECT name, 0 FROM relations r WHERE relkind = 'p' AND pg_has_role(relowner, 'USAGE')
    AND EXISTS (SELECT FROM pg_index WHERE indrelid = r.oid AND indisprimary)
    AND NOT EXISTS (SELECT FROM pg_partition_tree(r.oid) JOIN pg_class c ON c.oid = relid WHERE c.relpersistence <> 'p')
ORDER BY oid;

-- # obstacles
SELECT format('wal_level is %s: run ALTER SYSTEM SET wal_level = logical, and restart the source', setting)
FROM pg_settings WHERE name = 'wal_level' AND setting <> 'logical';
SELECT 'it is a standby, which cannot create a publication: follow its primary' WHERE pg_is_in_recovery();
SELECT format('%s is %s, and %s are in use, but two more are needed: run ALTER SYSTEM SET %s = %s, and restart the source',
    name, setting, used, name, used + 2)
FROM pg_settings JOIN (
    SELECT 'max_replication_slots' AS name, count(*) AS used FROM pg_replication_slots
    UNION ALL SELECT 'max_wal_senders', count(*) FROM pg_stat_replication
) u USING (name)
WHERE setting::int < used + 2 ORDER BY name;
SELECT format('the role may not read changes: run ALTER ROLE %I REPLICATION', rolname)
FROM pg_roles WHERE rolname = current_user AND NOT rolsuper AND NOT rolreplication
    AND NOT EXISTS (SELECT 1 FROM pg_roles WHERE rolname = 'rds_replication' AND pg_has_role(oid, 'USAGE'));
SELECT format('the role may not create a publication: run GRANT CREATE ON DATABASE %I TO %I', current_database(), current_user)
WHERE NOT has_database_privilege(current_database(), 'CREATE');
SELECT format('the role may not use a schema: run GRANT USAGE ON SCHEMA %s TO %I', name, current_user)
FROM schemas WHERE oid IN (SELECT relnamespace FROM relations WHERE relkind = 'r') AND NOT has_schema_privilege(oid, 'USAGE')
ORDER BY oid;
SELECT format('only its owner may publish a table such as %s: connect as the owner, or run GRANT %I TO %I',
    min(name), pg_get_userbyid(relowner), current_user)
FROM relations WHERE relkind = 'r' AND NOT pg_has_role(relowner, 'USAGE') GROUP BY relowner ORDER BY 1;
SELECT format('the role may not read a table: run GRANT SELECT ON %s TO %I', name, current_user)
FROM relations WHERE relkind = 'r' AND pg_has_role(relowner, 'USAGE') AND NOT has_table_privilege(oid, 'SELECT') ORDER BY oid;
SELECT format('row policies hide rows of %s: run ALTER ROLE %I BYPASSRLS', min(name), current_user)
FROM relations WHERE relrowsecurity AND relforcerowsecurity
    AND NOT (SELECT rolsuper OR rolbypassrls FROM pg_roles WHERE rolname = current_user) HAVING count(*) > 0;
SELECT format('%s has no replica identity, so publishing it would make its updates and deletes fail: run ALTER TABLE %s REPLICA IDENTITY FULL',
    name, name)
FROM relations WHERE relkind = 'r' AND relpersistence = 'p' AND relreplident <> 'f'
    AND pg_get_replica_identity_index(oid::regclass) IS NULL ORDER BY oid;

-- # writers
SELECT DISTINCT name FROM pg_locks JOIN relations r ON r.oid = relation
WHERE relkind = 'r' AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database());

-- # notes
SELECT 'roles, owners and privileges are not copied; the importing role owns everything'
WHERE EXISTS (SELECT 1 FROM relations WHERE relacl IS NOT NULL) OR (SELECT count(DISTINCT relowner) FROM relations) > 1;
SELECT format('routine %s is SECURITY DEFINER, and now runs as the importing role', name)
FROM routines WHERE prosecdef ORDER BY oid;
SELECT format('materialized view %s is computed again from the copied rows', name)
FROM relations WHERE relkind = 'm' AND relispopulated ORDER BY oid;

-- # missing
SELECT 'foreign table ' || name FROM relations WHERE relkind = 'f' ORDER BY oid;
SELECT format('the inheritance of %s from %s', r.name, p.name)
FROM pg_inherits JOIN relations r ON r.oid = inhrelid JOIN relations p ON p.oid = inhparent
WHERE p.relkind = 'r' ORDER BY r.oid;
SELECT 'type ' || name FROM types WHERE typtype = 'r' OR typtype = 'b' AND typcategory <> 'A' ORDER BY oid;
SELECT 'aggregate or window function ' || name FROM routines WHERE prokind IN ('a', 'w') ORDER BY oid;
SELECT format('rule %I of %s', rulename, name)
FROM pg_rewrite w JOIN relations r ON r.oid = ev_class WHERE rulename <> '_RETURN' ORDER BY w.oid;
SELECT kind || ' ' || name FROM (
    SELECT 'operator' AS kind, oprname::text AS name, tableoid AS class, oid, oprnamespace AS schema FROM pg_operator
    UNION ALL SELECT 'collation', collname::text, tableoid, oid, collnamespace FROM pg_collation
    UNION ALL SELECT 'text search configuration', cfgname::text, tableoid, oid, cfgnamespace FROM pg_ts_config
    UNION ALL SELECT 'text search dictionary', dictname::text, tableoid, oid, dictnamespace FROM pg_ts_dict
    UNION ALL SELECT 'event trigger', evtname::text, tableoid, oid, NULL FROM pg_event_trigger
    UNION ALL SELECT 'publication', pubname::text, tableoid, oid, NULL FROM pg_publication WHERE pubname !~ '^ndb_import_'
    UNION ALL SELECT 'cast to', format_type(casttarget, NULL), tableoid, oid, NULL FROM pg_cast
        WHERE oid >= 16384 AND castfunc IN (SELECT oid FROM routines)
) o
WHERE (schema IS NULL OR schema IN (SELECT oid FROM schemas))
    AND NOT EXISTS (SELECT 1 FROM of_extensions WHERE classid = class AND objid = o.oid)
ORDER BY 1;
SELECT count(*) || ' large objects' FROM pg_largeobject_metadata HAVING count(*) > 0;
