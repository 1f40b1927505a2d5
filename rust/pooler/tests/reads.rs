//! Tests of which statements count as reads, judging by their SQL.

use flightmode_pooler::statement::{Statement, classify_statements};
use flightmode_pooler::transaction::Effect;

fn only(sql: &str) -> Statement {
    let mut all = classify_statements(sql.as_bytes(), true).unwrap();
    assert_eq!(all.len(), 1, "{sql}");
    all.remove(0)
}

#[test]
fn only_what_calls_nothing_unknown_looks_like_a_read() {
    for sql in [
        "SELECT * FROM t WHERE id = $1",
        "select count(*), max(x) from t where a in (1, 2) and lower(b) = 'x'",
        "WITH a AS (SELECT 1) SELECT * FROM a",
        "VALUES (1)",
        "(SELECT 1) UNION (SELECT a FROM t)",
        "SELECT 'insert into'",
        "SELECT pg_is_in_recovery()",
        "select pg_catalog.Version()",
        "SELECT coalesce(max(jsonb_array_length(a)), 0)::varchar(10) FROM t",
        "SELECT count(*) FILTER (WHERE a), sum(b) OVER (PARTITION BY (c)) FROM t GROUP BY ROLLUP (a)",
        "SELECT * FROM t JOIN (SELECT 1) u ON (true) WHERE a LIKE ($1) AND b NOT ILIKE ('x')",
        "WITH a AS MATERIALIZED (SELECT 1) SELECT now()::timestamptz(3) FROM a",
    ] {
        assert_eq!(only(sql).effect, Effect::LooksRead, "{sql}");
    }
    for sql in [
        "INSERT INTO t VALUES (1)",
        "(SELECT f(1)) UNION (SELECT 1)",
        "SELECT nextval('s')",
        "SELECT my_function(1)",
        "SELECT app.count(1)",
        "SELECT pg_catalog.nextval('s')",
        "SELECT pg_catalog.lo_unlink(1)",
        "SELECT \"count\"(1)",
        "SELECT log('a function of theirs')",
        "SELECT rollup('2026-12-18')",
        "SELECT * FROM t FOR KEY SHARE",
        "SELECT filter(1), 1",
        "SELECT over(1)",
        "SELECT join(1)",
        "SELECT 1 WHERE like('a', 'b')",
        "SELECT setseed(0.5)",
        "SELECT 1into t",
        "WITH a AS (DELETE FROM t RETURNING *) SELECT * FROM a",
        "SELECT * INTO u FROM t",
        "SELECT * FROM t FOR UPDATE",
        "EXPLAIN ANALYZE DELETE FROM t",
        "CALL p()",
        "COMMIT",
    ] {
        assert_eq!(only(sql).effect, Effect::MayWrite, "{sql}");
    }
    assert_eq!(only("SHOW work_mem").effect, Effect::ReadOnly);
}
