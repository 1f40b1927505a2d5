-- Lists what the functions and tables of a database can do. Each row is a kind, a name and a text:
--   x  the name may have effects outside its transaction
--   o  the same, for an object that a user has made
--   b  the text is the body of the function with that name
--   t  the text has key words for what the name's view, rule, policy or SQL-standard body does with rows
--   u  the name uses the function or table that the text names
--   i  an INSERT into that table holds a key if it gives the column in the text a value
--   c  the same for an UPDATE. An empty text says that each such statement holds one
-- The name * stands for every statement. This query takes no lock on a user's table.
-- The planner can't estimate the lists below, and a nested loop over two of them takes minutes.
SET LOCAL enable_nestloop = off;
-- A body may have a character that the client's encoding lacks.
SET LOCAL client_encoding = 'SQL_ASCII';
WITH functions AS (
    SELECT p.oid, proname::text AS name, provolatile = 'v' AS is_volatile, lanname, lanpltrusted,
        p.oid >= 16384 AND NOT (pronamespace = 11 AND starts_with(proname, 'flightmode_')) AS is_users,
        prosrc, prosqlbody, prorettype, proargtypes
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    WHERE p.oid >= 16384 OR provolatile = 'v'
), tables AS (
    SELECT oid, relname::text AS name, relkind FROM pg_class
    WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f')
), trees (owner, tree) AS (
    SELECT ev_class, concat(ev_qual, ev_action) FROM pg_rewrite WHERE ev_class >= 16384
    UNION ALL SELECT adrelid, adbin::text FROM pg_attrdef
    UNION ALL SELECT conrelid, conbin::text FROM pg_constraint WHERE oid >= 16384
    UNION ALL SELECT indrelid, concat(indexprs, indpred) FROM pg_index WHERE indrelid >= 16384
    UNION ALL SELECT polrelid, concat(polqual, polwithcheck) FROM pg_policy
    UNION ALL SELECT tgrelid, tgqual::text FROM pg_trigger
    UNION ALL SELECT 0, typdefaultbin::text FROM pg_type WHERE typdefaultbin IS NOT NULL
    UNION ALL SELECT oid, prosqlbody::text FROM functions WHERE is_users
    UNION ALL SELECT oid, proargdefaults::text FROM pg_proc
        WHERE oid >= 16384 AND pronargdefaults > 0
), uses (owner, used) AS (
    SELECT owner, found[1]::oid FROM trees,
        regexp_matches(tree, ':(?:funcid|opfuncid|aggfnoid|winfnoid|relid) ([0-9]+)', 'g') AS found
    UNION SELECT tgrelid, tgfoid FROM pg_trigger WHERE NOT tgisinternal
    UNION SELECT inhparent, inhrelid FROM pg_inherits
    UNION SELECT confrelid, conrelid FROM pg_constraint
        WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')
    UNION SELECT aggfnoid::oid, unnest(ARRAY[aggtransfn, aggfinalfn]::oid[]) FROM pg_aggregate
        WHERE aggfnoid::oid >= 16384
    UNION SELECT 0, oprcode::oid FROM pg_operator WHERE oid >= 16384
    UNION SELECT 0, castfunc FROM pg_cast WHERE oid >= 16384
), keys (owner, id, columns, is_index, is_early) AS (
    -- An expression or a condition may use any column. So does a key on the column 0.
    SELECT indrelid, indexrelid, (indkey::int2[])[:indnkeyatts - 1]
        || CASE WHEN indpred IS NULL THEN '{}'::int2[] ELSE '{0}' END, true, true
    FROM pg_index WHERE indrelid >= 16384 AND (indisunique OR indisexclusion)
    UNION ALL SELECT conrelid, oid, conkey, false, NOT condeferred FROM pg_constraint WHERE contype = 'f'
), key_columns AS (
    -- The server draws a value that nobody else has. An exclusion constraint may not compare it by =.
    SELECT owner, id, coalesce(attname::text, '') AS name, num = 0 OR attgenerated <> '' AS is_computed,
        is_index AND NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = id AND indisexclusion)
        AND (attidentity <> '' OR (adbin::text ~ '^({FUNCEXPR :funcid (480|714) [^{]*)?{FUNCEXPR :funcid '
            AND (regexp_match(adbin::text, ':funcid (?!480 |714 )([0-9]+)'))[1]::oid IN (
                SELECT oid FROM functions WHERE lanname IN ('c', 'internal')
                AND name ~ '^(nextval|gen_random_uuid|uuidv[47]|uuid_generate_v4)$'))) AS is_drawn
    FROM keys CROSS JOIN unnest(columns) AS num
        LEFT JOIN pg_attribute ON (attrelid, attnum) = (owner, num)
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (owner, num)
    WHERE is_early
), key_uses (kind, owner, name) AS (
    SELECT 'i', owner, coalesce(min(name) FILTER (WHERE is_drawn), '') FROM key_columns GROUP BY owner, id
    UNION SELECT 'c', owner, CASE WHEN is_computed THEN '' ELSE name END FROM key_columns
    -- A trigger that runs before a row is written can set any column, and so can a rule.
    UNION SELECT kind, tgrelid, '' FROM pg_trigger, (VALUES ('i', 7), ('c', 19)) AS events (kind, bits)
        WHERE tgtype & bits = bits AND tgrelid IN (SELECT owner FROM key_columns)
    UNION SELECT unnest('{i,c}'::text[]), ev_class, '' FROM pg_rewrite
        WHERE ev_class IN (SELECT owner FROM key_columns)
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
        CASE WHEN tree ~ ':commandType [36]' THEN 'insert ' END,
        CASE WHEN tree ~ ':relid ' THEN 'from' END)
    FROM (SELECT ev_class, concat(ev_qual, ev_action) FROM pg_rewrite WHERE ev_class >= 16384
        UNION ALL SELECT * FROM trees WHERE tree ~ ':hasForUpdate true'
        UNION ALL SELECT oid, prosqlbody::text FROM functions WHERE prosqlbody IS NOT NULL AND is_users
    ) AS queries (owner, tree) JOIN names ON oid = owner
UNION ALL SELECT kind, t.name, k.name FROM key_uses k JOIN tables t ON t.oid = owner
UNION ALL SELECT DISTINCT 'u', a.name, b.name
    FROM uses JOIN names a ON a.oid = owner JOIN names b ON b.oid = used
    WHERE a.name <> b.name AND used <> 0
