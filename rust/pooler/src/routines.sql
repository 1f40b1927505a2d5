-- Lists what the functions and tables of a database can do. Each row is a kind, a name and a text:
--   x  the name may have effects outside its transaction
--   o  the same, for an object that a user has made
--   b  the text is the body of the function with that name
--   t  the text has key words for what the name's view, rule, policy or SQL-standard body does with rows
--   u  the name uses the function or table that the text names
--   w  the text names a function of a trigger or a default of that table
-- The name * stands for every statement. This query takes no lock on a user's table.
-- The planner can't estimate the lists below, and a nested loop over two of them takes minutes.
SET LOCAL enable_nestloop = off;
-- A body may have a character that the client's encoding lacks.
SET LOCAL client_encoding = 'SQL_ASCII';
WITH functions AS (
    SELECT p.oid, proname::text AS name, provolatile = 'v' OR p.oid < 16384 AS is_volatile, lanname, lanpltrusted,
        p.oid >= 16384 AND NOT (pronamespace = 11 AND starts_with(proname, 'flightmode_')) AS is_users,
        prosrc, prosqlbody, prorettype, proargtypes
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    -- These stable functions read tables that only a value names.
    WHERE p.oid >= 16384 OR provolatile = 'v' OR proname ~ '^(table|schema|database)_to_xml'
), tables AS (
    SELECT oid, relname::text AS name, relkind FROM pg_class
    WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f')
), trees (owner, tree) AS (
    SELECT ev_class, concat(ev_qual, ev_action) FROM pg_rewrite WHERE ev_class >= 16384
    UNION ALL SELECT conrelid, conbin::text FROM pg_constraint WHERE oid >= 16384
    UNION ALL SELECT indrelid, concat(indexprs, indpred) FROM pg_index WHERE indrelid >= 16384
    UNION ALL SELECT polrelid, concat(polqual, polwithcheck) FROM pg_policy
    UNION ALL SELECT tgrelid, tgqual::text FROM pg_trigger
    UNION ALL SELECT oid, prosqlbody::text FROM functions WHERE is_users
    UNION ALL SELECT oid, proargdefaults::text FROM pg_proc
        WHERE oid >= 16384 AND pronargdefaults > 0
), uses (owner, used) AS (
    SELECT owner, found[1]::oid FROM trees,
        regexp_matches(tree, ':(?:funcid|opfuncid|aggfnoid|winfnoid|relid) ([0-9]+)', 'g') AS found
    UNION SELECT inhparent, inhrelid FROM pg_inherits
    UNION SELECT confrelid, conrelid FROM pg_constraint
        WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')
    UNION SELECT aggfnoid::oid, unnest(ARRAY[aggtransfn, aggfinalfn]::oid[]) FROM pg_aggregate
        WHERE aggfnoid::oid >= 16384
    UNION SELECT 0, oprcode::oid FROM pg_operator WHERE oid >= 16384
    UNION SELECT 0, castfunc FROM pg_cast WHERE oid >= 16384
), write_uses (owner, used) AS (
    SELECT tgrelid, tgfoid FROM pg_trigger WHERE NOT tgisinternal
    UNION SELECT owner, found[1]::oid FROM (SELECT adrelid, adbin::text FROM pg_attrdef
        UNION ALL SELECT 0, typdefaultbin::text FROM pg_type WHERE typdefaultbin IS NOT NULL
    ) AS defaults (owner, tree), regexp_matches(tree, ':(?:funcid|opfuncid) ([0-9]+)', 'g') AS found
), names AS (
    SELECT oid, name FROM functions UNION ALL SELECT oid, name FROM tables UNION ALL SELECT 0, '*'
)
SELECT DISTINCT CASE WHEN is_users THEN 'o' ELSE 'x' END, name, '' FROM functions
WHERE NOT (is_users AND lanname IN ('sql', 'plpgsql'))
    AND (is_volatile OR lanname NOT IN ('c', 'internal'))
    AND NOT 'internal'::regtype = ANY (proargtypes)
    AND (is_users OR prorettype <> 'trigger'::regtype)
    AND NOT (lanname IN ('c', 'internal', 'sql') AND name ~ ('^(nextval|random|random_normal'
        '|array_(sample|shuffle)|gen_random_(uuid|bytes)|gen_salt|uuidv[47]|uuid_generate_v(1|1mc|4)'
        '|pgp_(sym|pub)_encrypt(_bytea)?|moddatetime|clock_timestamp|timeofday|pg_sleep.*|pg_notify'
        '|set_config|pg_(try_)?advisory_xact_lock(_shared)?|pg_.*_size|pg_is_in_recovery)$'))
UNION ALL SELECT 'o', name, '' FROM tables WHERE relkind = 'f'
UNION ALL SELECT 'b', name, CASE WHEN prosqlbody IS NULL THEN prosrc
        WHEN prosqlbody::text ~ ':funcid 2078 ' THEN 'set_config client_min_messages' ELSE '' END
    FROM functions WHERE is_users AND lanname IN ('sql', 'plpgsql')
UNION ALL SELECT 't', name, concat(CASE WHEN tree ~ ':hasForUpdate true|:commandType [245]'
            OR tree ~ 'ONCONFLICTEXPR :action 2' THEN 'lock ' END,
        CASE WHEN tree ~ ':commandType [36]' THEN 'insert' END)
    FROM (SELECT ev_class, concat(ev_qual, ev_action) FROM pg_rewrite WHERE ev_class >= 16384
        UNION ALL SELECT * FROM trees WHERE tree ~ ':hasForUpdate true'
        UNION ALL SELECT oid, prosqlbody::text FROM functions WHERE prosqlbody IS NOT NULL AND is_users
    ) AS queries (owner, tree) JOIN names ON oid = owner
UNION ALL SELECT DISTINCT 'w', t.name, f.name
    FROM write_uses JOIN names t ON t.oid = owner JOIN functions f ON f.oid = used
UNION ALL SELECT DISTINCT 'u', a.name, b.name
    FROM uses JOIN names a ON a.oid = owner JOIN names b ON b.oid = used
    WHERE a.name <> b.name AND used <> 0
