-- Lists the columns of the table $TABLE whose default only makes a value.
-- A sequence counts only if it serves this column alone, counts up one number at a time, and a
-- unique index would catch a number that was given out twice.
WITH columns AS (
    SELECT attrelid, attnum, attname, atttypid, attidentity, attgenerated, d.oid AS made_by,
        pg_get_expr(adbin, adrelid) AS made, row_number() OVER (ORDER BY attnum) - 1 AS before
    FROM pg_attribute LEFT JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = $TABLE AND attnum > 0 AND NOT attisdropped
)
SELECT attnum, attname, atttypid, format('%s.%I', typnamespace::regnamespace, typname),
    CASE WHEN seqrelid IS NOT NULL THEN format('pg_catalog.nextval(%L)', seqrelid)
        WHEN made = 'CURRENT_TIMESTAMP' THEN made ELSE 'pg_catalog.' || made END,
    seqrelid IS NOT NULL,
    coalesce(has_sequence_privilege(seqrelid, 'USAGE, UPDATE'), true),
    -- How many defaults and triggers of the table may draw from a sequence.
    (SELECT count(*) FROM columns WHERE attidentity <> '' OR made LIKE '%nextval(%' OR EXISTS (
        SELECT FROM pg_depend WHERE (classid, objid, refclassid)
            = ('pg_attrdef'::regclass, made_by, 'pg_proc'::regclass)))
    + (SELECT count(*) FROM pg_trigger WHERE tgrelid = attrelid AND NOT tgisinternal),
    before
FROM columns JOIN pg_type t ON t.oid = atttypid
LEFT JOIN (pg_depend JOIN pg_sequence ON (classid, objid) = ('pg_class'::regclass, seqrelid))
    ON (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass, attrelid, attnum)
    AND (deptype = 'i' OR made = format('nextval(%L::regclass)', seqrelid::regclass))
WHERE attgenerated = '' AND CASE WHEN seqrelid IS NULL THEN made IN ('now()', 'CURRENT_TIMESTAMP',
        'transaction_timestamp()', 'statement_timestamp()', 'clock_timestamp()',
        'gen_random_uuid()', 'uuidv4()', 'uuidv7()')
    ELSE seqincrement = 1 AND seqcache = 1 AND NOT seqcycle
        AND EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisunique AND indimmediate
            AND indisvalid AND indnkeyatts = 1 AND indkey[0] = attnum AND indpred IS NULL)
        AND NOT EXISTS (SELECT FROM pg_depend o JOIN pg_attrdef a ON a.oid = o.objid
            WHERE (o.classid, o.refclassid, o.refobjid)
                = ('pg_attrdef'::regclass, 'pg_class'::regclass, seqrelid)
            AND a.oid IS DISTINCT FROM made_by
            AND a.adrelid NOT IN (SELECT relid FROM pg_partition_tree(attrelid)))
    END
ORDER BY attnum
