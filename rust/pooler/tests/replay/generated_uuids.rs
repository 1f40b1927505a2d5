//! An INSERT is rewritten only if each seen value meets its row again.

use flightmode_pooler::replay::generated_uuids::{uuid_literal, Insert, SeenValues, TableColumn};

const UNNEST: &str = "SELECT * FROM UNNEST(($1)::varchar[], ('{1,2}')::integer[])";
const SENTINEL: &str = "SELECT p0::VARCHAR, p1::INTEGER FROM (VALUES ($1, $2, 0), ($3, $4, 1)) \
    AS imp_sen(p0, p1, sen_counter) ORDER BY sen_counter";

fn read(sql: &str) -> Option<Insert<'_>> {
    Insert::parse(sql.as_bytes(), true)
}

fn third(name: &str) -> TableColumn<'_> {
    let (name, position) = (name.as_bytes(), 2);
    TableColumn { name, position }
}

fn with(sql: &str, column: &str, values: &[&str], rest: Option<&str>) -> String {
    let kept = SeenValues {
        column: third(column),
        kind: "int8",
        values: values.iter().map(ToString::to_string).collect(),
        rest: rest.map(String::from),
    };
    String::from_utf8(read(sql).unwrap().rewrite_with_values(&[kept])).unwrap()
}

#[test]
fn each_row_gets_its_own_value_whatever_its_constants_hold() {
    let sql = "insert into s.t as x (a, b) values ('),(', f(1, 2)), (ARRAY[3, 4], $1) returning *;";
    assert_eq!(
        with(sql, "i\"d", &["7", "8"], None),
        "insert into s.t as x (a, b, \"i\"\"d\") OVERRIDING SYSTEM VALUE \
         VALUES ('),(', f(1, 2), 7), (ARRAY[3, 4], $1, 8) returning *;"
    );
}

#[test]
fn only_a_default_is_replaced_and_an_unseen_row_keeps_it() {
    let sql = "INSERT INTO t (ID) VALUES (default), ($1), (DEFAULT) RETURNING id";
    assert_eq!(
        with(sql, "id", &["7", "8"], None),
        "INSERT INTO t (ID) OVERRIDING SYSTEM VALUE VALUES (7), ($1), (DEFAULT) RETURNING id"
    );
    assert_eq!(
        with("INSERT INTO t DEFAULT VALUES RETURNING id", "id", &["7"], None),
        "INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (DEFAULT, DEFAULT, 7) RETURNING id"
    );
}

#[test]
fn without_a_list_of_columns_the_position_counts() {
    let sql = "INSERT INTO t VALUES (1, 2, DEFAULT, 4), (1, 2, 3, DEFAULT) RETURNING id";
    assert_eq!(
        with(sql, "id", &["7", "8"], None),
        "INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (1, 2, 7, 4), (1, 2, 3, DEFAULT) RETURNING id"
    );
}

#[test]
fn the_selects_of_django_and_sqlalchemy_get_their_values_by_position() {
    for select in [UNNEST, SENTINEL] {
        let sql = format!("INSERT INTO t (a, b) {select} RETURNING id, id AS id__1");
        let seen = "(SELECT ARRAY[7, 8]::int8[])[pg_catalog.row_number() OVER ()]";
        let whole = |value: &str| {
            format!(
                "INSERT INTO t (a, b, \"id\") OVERRIDING SYSTEM VALUE SELECT fm_rows.*, {value} \
                 FROM ({select}) AS fm_rows RETURNING id, id AS id__1"
            )
        };
        assert_eq!(with(&sql, "id", &["7", "8"], None), whole(seen));
        assert_eq!(
            with(&sql, "id", &["7", "8"], Some("next()")),
            whole(&format!("COALESCE({seen}, next()::int8)"))
        );
        assert!(!read(&sql).unwrap().is_generated(0, third("a")));
    }
}

#[test]
fn other_statements_are_not_rewritten() {
    for sql in [
        "",
        "INSERT INTO t (",
        "INSERT INTO t (a) VALUES (1)",
        "INSERT INTO t SELECT * FROM UNNEST($1) RETURNING id",
        "INSERT INTO t (a, b) VALUES (1) RETURNING id",
        "INSERT INTO t (a[1]) VALUES (1) RETURNING id",
        "INSERT INTO t (a) VALUES (1), (2) ORDER BY 1 DESC RETURNING id",
        "INSERT INTO t (a) VALUES (1) RETURNING id; SELECT 1",
        "INSERT INTO t (a) OVERRIDING USER VALUE VALUES (1) RETURNING id",
        "INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET a = 1 RETURNING id",
        "INSERT INTO t (a) SELECT a FROM other RETURNING id",
        "INSERT INTO t (a) SELECT * FROM UNNEST($1), other RETURNING id",
        "INSERT INTO t (a) SELECT * FROM UNNEST($1) ORDER BY random() RETURNING id",
        "INSERT INTO t (a) SELECT p0 FROM (TABLE o) AS imp_sen(p0) ORDER BY sen_counter RETURNING id",
        "WITH x AS (SELECT) INSERT INTO t (a) VALUES (1) RETURNING id",
    ] {
        assert!(read(sql).is_none(), "{sql}");
    }
}

#[test]
fn rows_that_may_have_been_skipped_have_no_known_place() {
    let fits = |rows: &str, count, is_whole| {
        let sql = format!("INSERT INTO t (a) {rows} RETURNING id");
        read(&sql).unwrap().returns_first_rows(count, is_whole)
    };
    let (two, skips) = ("VALUES (1), (2)", "VALUES (1), (2) ON CONFLICT DO NOTHING");
    assert!(fits(two, 2, true) && fits(two, 1, false) && fits(skips, 2, false));
    assert!(!fits(two, 1, true) && !fits(two, 3, false) && !fits(skips, 1, false));
    assert!(fits(UNNEST, 5, true));
    assert!(!fits(&format!("{UNNEST} ON CONFLICT DO NOTHING"), 5, true));
}

#[test]
fn only_a_uuid_is_written() {
    let text = "0a0a0a0a-0a0a-0a0a-0a0a-0a0a0a0a0a0a";
    assert_eq!(uuid_literal(false, text.as_bytes()), Some(format!("'{text}'")));
    assert_eq!(uuid_literal(true, &[10; 16]), Some(format!("'{}'", "0a".repeat(16))));
    for text in ["5", "2020-01-01 00:00:00+00", &"'".repeat(36)] {
        assert_eq!(uuid_literal(false, text.as_bytes()), None);
    }
    assert_eq!(uuid_literal(true, &5_i64.to_be_bytes()), None);
}
