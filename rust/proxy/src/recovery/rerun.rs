//! Runs a unit again, one exchange at a time, and compares the answers.

use std::io;

use flightmode_pooler::replay::generated::{literal, number, returned, Insert, Returned};
use flightmode_pooler::replay::requests;
use flightmode_pooler::replay::script::{unparsed, Script, Source, Sources};
use flightmode_pooler::replay::tape::Exchange;
use flightmode_wire::client::{Bind, FromClient, Object, Parse};
use flightmode_wire::row::{is_binary, origins};

use super::Interrupted;
use crate::server::{Answer, Server};

const OWN: &[u8] = b"fm_own";
/// The columns of a table whose default only makes a value. A sequence counts only if it counts up
/// one number at a time, and a unique index would catch a number that was given out twice.
const GENERATED: &str =
    "SELECT attnum, attname, atttypid, s.seqrelid FROM pg_catalog.pg_attribute \
    LEFT JOIN pg_catalog.pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) \
    LEFT JOIN pg_catalog.pg_sequence s ON s.seqrelid = pg_catalog.pg_get_serial_sequence(\
    attrelid::pg_catalog.regclass::pg_catalog.text, attname)::pg_catalog.regclass, \
    pg_catalog.pg_get_expr(adbin, adrelid) AS made WHERE attrelid = TABLE AND attgenerated = '' \
    AND CASE WHEN s.seqrelid IS NULL THEN made IN ('now()', 'CURRENT_TIMESTAMP', \
    'statement_timestamp()', 'clock_timestamp()', 'gen_random_uuid()', 'uuidv7()') \
    ELSE (attidentity <> '' OR made = pg_catalog.format('nextval(%L::regclass)', \
    s.seqrelid::pg_catalog.regclass)) AND seqincrement = 1 AND seqcache = 1 AND NOT seqcycle \
    AND EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = attrelid AND indisunique \
    AND indisvalid AND indnkeyatts = 1 AND indkey[0] = attnum AND indpred IS NULL) END";
/// How far a sequence that is behind a kept value is moved at most.
const FURTHEST: i64 = 10_000;

struct Rerun<'a> {
    server: &'a mut Server,
    /// The statements that this server has, by name.
    parsed: Sources,
    /// Whether the last exchange has left its group open, so that no Sync may be sent.
    is_in_group: bool,
    standard_strings: bool,
}

/// Returns the statements that the server then has, or `None` if an answer differs. A request
/// without any answer so far is only queued.
pub async fn run(
    server: &mut Server,
    script: &Script<'_>,
    unit: &Interrupted,
) -> io::Result<Option<Sources>> {
    let mut rerun = Rerun {
        server,
        parsed: Sources::new(),
        is_in_group: false,
        standard_strings: unit.standard_strings,
    };
    for exchange in &script.exchanges {
        if !rerun.prepare(exchange, &unit.sources).await? {
            return Ok(None);
        }
        let Some(sent) = rerun.with_kept_values(exchange).await? else {
            return Ok(None);
        };
        rerun.server.unsent.extend_from_slice(&sent);
        if exchange.answers().next().is_some() {
            rerun.server.queue(&FromClient::Flush);
        }
        for seen in exchange.answers() {
            if rerun.server.next_answer().await? != seen {
                return Ok(None);
            }
        }
        if let Some(last) = requests(exchange.sent)
            .filter(|one| *one != FromClient::Flush)
            .last()
        {
            rerun.is_in_group = !matches!(last, FromClient::Sync | FromClient::Query(_));
        }
    }
    Ok(Some(rerun.parsed))
}

impl Rerun<'_> {
    /// Parses the statements that the lost server had before this exchange.
    async fn prepare(&mut self, exchange: &Exchange<'_>, before: &Sources) -> io::Result<bool> {
        for name in unparsed(exchange.sent) {
            if !self.parsed.contains_key(name) {
                let Some(source) = before.get(name) else {
                    return Ok(false);
                };
                if self.parse(name, source).await?.error.is_some() {
                    return Ok(false);
                }
                self.parsed.insert(name.to_vec(), source.clone());
            }
        }
        Ok(true)
    }

    /// The exchange's messages, with each INSERT rewritten to keep its generated values.
    async fn with_kept_values(&mut self, exchange: &Exchange<'_>) -> io::Result<Option<Vec<u8>>> {
        let all = if exchange.is_over {
            returned(exchange)
        } else {
            Vec::new()
        };
        let mut sent = Vec::new();
        for (at, message) in requests(exchange.sent).enumerate() {
            let rows = all.iter().find(|one| one.at == at);
            match (message, rows) {
                (FromClient::Parse(parse), _) => {
                    let (sql, types) = (parse.sql.to_vec(), parse.types.to_vec());
                    self.parsed
                        .insert(parse.name.to_vec(), Source { sql, types });
                }
                (FromClient::Query(sql), Some(rows)) => {
                    let (sql, types) = (sql.to_vec(), Vec::new());
                    if let Some(kept) = self.keep(&Source { sql, types }, rows, None).await? {
                        FromClient::Query(&kept.sql).write(&mut sent);
                        continue;
                    }
                }
                (FromClient::Bind(bind), Some(rows)) => {
                    let source = self.parsed.get(bind.statement).cloned().unwrap_or_default();
                    if let Some(kept) = self.keep(&source, rows, Some(bind.values)).await? {
                        let name = format!("fm_kept_{at}");
                        let statement = name.as_bytes();
                        if self.parse(statement, &kept).await?.error.is_some() {
                            return Ok(None);
                        }
                        FromClient::Bind(Bind { statement, ..bind }).write(&mut sent);
                        continue;
                    }
                }
                _ => (),
            }
            message.write(&mut sent);
        }
        Ok(Some(sent))
    }

    /// Rewrites an INSERT. `None` if it has nothing to keep. An own query that fails also fails the
    /// transaction, so that the answers differ.
    async fn keep(
        &mut self,
        source: &Source,
        returned: &Returned<'_>,
        bound: Option<&[u8]>,
    ) -> io::Result<Option<Source>> {
        let insert = Insert::read(&source.sql, self.standard_strings);
        let Some(insert) = insert.filter(|one| one.rows() == returned.rows.len()) else {
            return Ok(None);
        };
        let described = self.parse(OWN, source).await?.description;
        let fields = described
            .and_then(|body| origins(&body))
            .unwrap_or_default();
        let Some((table, _)) = fields.iter().find(|(table, _)| *table != 0) else {
            return Ok(None);
        };
        let columns = self
            .query(&GENERATED.replace("TABLE", &table.to_string()))
            .await?;
        let mut kept = Vec::new();
        for column in columns.rows() {
            let [Some(place), Some(name), Some(kind), sequence] = column[..] else {
                continue;
            };
            let place = number(false, place).map(|place| (*table, place as usize));
            let at = fields.iter().position(|field| Some(*field) == place);
            let Some(at) = at.filter(|_| (0..insert.rows()).all(|row| insert.generates(row, name)))
            else {
                continue;
            };
            let is_binary = bound.and_then(|values| is_binary(values, at)) == Some(true);
            let kind = number(false, kind).unwrap_or(0) as u32;
            let seen = || {
                returned
                    .rows
                    .iter()
                    .map(|row| row.get(at).copied().flatten())
            };
            let values = seen().map(|value| literal(kind, is_binary, value?));
            let Some(values) = values.collect() else {
                return Ok(None);
            };
            if let Some(sequence) = sequence.and_then(|oid| number(false, oid)) {
                let most = seen().filter_map(|value| number(is_binary, value?)).max();
                if !self.advance(sequence, most.unwrap_or(i64::MAX)).await? {
                    return Ok(None);
                }
            }
            kept.push((name, values));
        }
        if kept.is_empty() {
            return Ok(None);
        }
        // `lastval()` would otherwise return the value of an earlier statement.
        self.query("DISCARD SEQUENCES").await?;
        let (sql, types) = (insert.with(&kept), source.types.clone());
        Ok(Some(Source { sql, types }))
    }

    /// Draws numbers until the sequence has passed `value`, so that it never gives that one out.
    async fn advance(&mut self, sequence: i64, value: i64) -> io::Result<bool> {
        let next = format!("pg_catalog.nextval({sequence})");
        let sql = format!(
            "SELECT GREATEST(n, (SELECT pg_catalog.max({next}) FROM \
             pg_catalog.generate_series(1, LEAST({value} - n, {FURTHEST})))) >= {value} \
             FROM {next} AS n"
        );
        Ok(self.query(&sql).await?.last() == Some(["t".to_owned()]))
    }

    async fn parse(&mut self, name: &[u8], source: &Source) -> io::Result<Answer> {
        self.queue_parse(name, &source.sql, &source.types);
        self.server
            .queue(&FromClient::Describe(Object::Statement(name)));
        self.finish(b"TnE").await
    }

    /// Runs a query without touching the client's unnamed statement or portal.
    async fn query(&mut self, sql: &str) -> io::Result<Answer> {
        self.queue_parse(OWN, sql.as_bytes(), &[]);
        let (portal, statement, values, max_rows) = (OWN, OWN, &[0; 6][..], 0);
        self.server.queue(&FromClient::Close(Object::Portal(OWN)));
        self.server.queue(&FromClient::Bind(Bind {
            portal,
            statement,
            values,
        }));
        self.server.queue(&FromClient::Execute { portal, max_rows });
        self.finish(b"CE").await
    }

    fn queue_parse(&mut self, name: &[u8], sql: &[u8], types: &[u8]) {
        self.server
            .queue(&FromClient::Close(Object::Statement(name)));
        self.server
            .queue(&FromClient::Parse(Parse { name, sql, types }));
    }

    async fn finish(&mut self, last: &[u8]) -> io::Result<Answer> {
        if !self.is_in_group {
            self.server.queue(&FromClient::Sync);
            return self.server.answer_until(b"Z").await;
        }
        self.server.queue(&FromClient::Flush);
        let answer = self.server.answer_until(last).await?;
        // After an error, the server skips the rest of the client's group.
        answer
            .error
            .clone()
            .map_or(Ok(answer), |error| Err(io::Error::other(error)))
    }
}
