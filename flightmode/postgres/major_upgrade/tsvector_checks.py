"""Builds the queries that show whether a new version still finds the words in a tsvector column.

Nothing says how a plain column was computed.  So the queries count its words that the text of its
own row yields, and then those of the rest that any table's text yields.  They use the
configurations that the database names, and those that fit a sample best.  The last number of each
answer counts the words that no text has yielded.
"""

from typing import Final

from flightmode.postgres.major_upgrade.rebuild_text_search_indexes import OWNER

_START: Final = """
WITH own AS NOT MATERIALIZED (SELECT %1$I AS kept, %2$s AS words FROM ONLY %3$s),
named AS (SELECT unnest(ARRAY[%4$s]::regconfig[]) AS c),
config AS MATERIALIZED (TABLE named UNION (
  SELECT c FROM unnest(%5$L::regconfig[]) AS c, ((SELECT words FROM own LIMIT 200) %6$s) AS sample,
    unnest(tsvector_to_array(to_tsvector(c, left(words, 1000)))) AS word
  WHERE word IN (SELECT unnest(tsvector_to_array(kept)) FROM own)
  GROUP BY c ORDER BY count(DISTINCT word) DESC, c IN (TABLE named) DESC
  FETCH FIRST ROW WITH TIES))
"""
_OF_OWN_ROW: Final = f"""{_START}
SELECT sum(length(kept) - length(ts_delete(kept, tsvector_to_array(to_tsvector(c, words))))), 0
FROM own, config GROUP BY c ORDER BY c::text
"""
_OF_ALL_TABLES: Final = f"""{_START}, rest(word) AS MATERIALIZED (
  SELECT DISTINCT unnest(tsvector_to_array(ts_delete(kept,
    ARRAY(SELECT unnest(tsvector_to_array(to_tsvector(c, words))) FROM config)))) FROM own
), found AS MATERIALIZED (
  SELECT c, word, count(*) FROM (SELECT NULL::text AS words %7$s) AS texts, config,
    unnest(tsvector_to_array(to_tsvector(c, words))) AS word
  WHERE EXISTS (TABLE rest) AND word IN (TABLE rest) GROUP BY c, word)
SELECT ARRAY(SELECT sum(count) FROM found GROUP BY c ORDER BY c::text), count(*)
FROM (TABLE rest EXCEPT SELECT word FROM found) AS unexplained WHERE word ~ '[^-+.,:/0-9]'
"""
TSVECTORS: Final = "(SELECT oid FROM pg_type WHERE 'tsvector'::regtype IN (oid, typbasetype))"

_TEXT_OF: Final = """
WITH text_of AS MATERIALIZED (
  SELECT attrelid AS relation, format('left(concat_ws('' '', %s) COLLATE "default", 200000)',
    string_agg(format('%I::text COLLATE "C"', attname), ', ' ORDER BY attnum)) AS words
  FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid JOIN pg_class AS c ON c.oid = attrelid
  WHERE attrelid >= 16384 AND attnum > 0 AND relkind = 'r' AND relpersistence <> 't'
    AND (typcategory = 'S' OR t.oid = ANY ('{json,jsonb,_text,_varchar}'::regtype[])) GROUP BY 1)"""

WORD_COUNTS: Final = f"""{_TEXT_OF}, stored AS MATERIALIZED (
  SELECT c.oid AS relation, attname, {OWNER} AS owner, concat(
    (SELECT string_agg(encode(tgargs, 'escape') || prosrc, ' ') FROM pg_trigger
      JOIN pg_proc AS p ON p.oid = tgfoid WHERE tgrelid = c.oid AND NOT tgisinternal),
    (SELECT string_agg(prosrc, ' ') FROM pg_proc AS p
      WHERE p.oid >= 16384 AND strpos(prosrc, attname) > 0 AND strpos(prosrc, relname) > 0)) AS code
  FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid
  WHERE atttypid IN {TSVECTORS} AND attgenerated = '' AND relkind = 'r')
SELECT relation, relation::regclass || '.' || quote_ident(attname) AS name,
  unforce || ARRAY['SET LOCAL synchronize_seqscans = off', format(query, attname,
    coalesce(words, 'NULL::text'), relation::regclass, named, every, samples, texts)] AS statements
FROM stored LEFT JOIN text_of USING (relation), LATERAL (
  SELECT array_agg(t.oid::regconfig)::text AS every, 'get_current_ts_config(), '
    || string_agg(quote_literal(t.oid::regconfig), ', ')
      FILTER (WHERE cfgname = 'simple' OR t.oid >= 16384 OR strpos(code, cfgname) > 0) AS named
  FROM pg_ts_config AS t) AS configs, LATERAL (
  SELECT string_agg('UNION ALL ' || text, ' ') AS texts,
    string_agg(format('UNION ALL (%s LIMIT 200)', text), ' ') FILTER (WHERE is_related) AS samples,
    array_agg(format('ALTER TABLE %s NO FORCE ROW LEVEL SECURITY', c.oid::regclass))
      FILTER (WHERE relforcerowsecurity AND pg_has_role(owner, relowner, 'USAGE')) AS unforce
  FROM text_of AS other JOIN pg_class AS c ON c.oid = other.relation,
    format('SELECT %s AS words FROM ONLY %s', other.words, c.oid::regclass) AS text, LATERAL (
    SELECT strpos(code, relname) > 0 AND c.oid <> stored.relation OR c.oid IN (
      SELECT confrelid FROM pg_constraint WHERE conrelid = stored.relation
      UNION SELECT unnest(ARRAY[a.conrelid, nullif(b.confrelid, stored.relation)])
      FROM pg_constraint AS a JOIN pg_constraint AS b USING (conrelid)
      WHERE a.confrelid = stored.relation)) AS link(is_related)
  WHERE has_table_privilege(owner, c.oid, 'SELECT')
    AND has_schema_privilege(owner, relnamespace, 'USAGE')
    AND c.oid <> ALL ('{{$exposed}}'::oid[]) AND ({OWNER} = owner OR c.oid NOT IN (
      SELECT indrelid FROM pg_index WHERE num_nonnulls(indexprs, indpred) > 0
      UNION SELECT stxrelid FROM pg_statistic_ext WHERE stxexprs IS NOT NULL
      UNION SELECT polrelid FROM pg_policy WHERE pg_get_userbyid(owner) <> 'flightmode_rehearsal')
    )) AS tables, LATERAL (
  SELECT $own${_OF_OWN_ROW}$own$ WHERE words IS NOT NULL
  UNION ALL SELECT $all${_OF_ALL_TABLES}$all$) AS queries(query)
"""
"""Lists each column with the statements of one count.  The sample comes from related tables: a
foreign key or a table in between links them, or a function names them together with the column.
A query runs a table's expressions and policies, so it avoids the tables that have other roles'."""

LETTER_SUMS: Final = rf"""{_TEXT_OF}, folds(expression) AS (
  SELECT format('%s.unaccent(letter)', extnamespace::regnamespace) FROM pg_extension
  WHERE extname = 'unaccent'
  UNION ALL SELECT 'lower(letter COLLATE pg_c_utf8), upper(letter COLLATE pg_c_utf8)'
  FROM pg_database WHERE datname = current_database() AND pg_encoding_to_char(encoding) = 'UTF8'
    AND (datlocprovider = 'b' OR EXISTS (SELECT FROM pg_attribute
      WHERE attcollation = to_regcollation('pg_catalog.pg_c_utf8'))))
SELECT relation, relation::regclass::text, ARRAY[format($sum$
  SELECT sum(hashtextextended(concat(letter, %s) COLLATE "C", 0)) FROM (
    SELECT DISTINCT string_to_table(regexp_replace(%s, E'[\x01-\x7f]+', '', 'g'), NULL) AS letter
    FROM ONLY %s) AS letters$sum$, string_agg(expression, ', '), words, relation::regclass)]
FROM text_of, folds GROUP BY relation, words
"""
"""Lists each table with a checksum of what `unaccent` and the builtin locale make of its letters.
Their rules come with the version.  Those of libc and ICU come with the machine, and stay."""
