"""The rules about whose code may run let an ordinary database come back."""

import pytest

from flightmode.errors import UndoRefused
from tests.integration.same_answers_setup import Shop, shop, undo
from tests.integration.table_objects_setup import pair

__all__ = ["pair", "shop"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]

ORDINARY = """
RESET ROLE; CREATE SCHEMA x; GRANT USAGE ON SCHEMA x TO PUBLIC; GRANT ALL ON SCHEMA s TO clerk;
CREATE EXTENSION "uuid-ossp" SCHEMA x; CREATE EXTENSION citext SCHEMA x;
CREATE EXTENSION pg_trgm SCHEMA x;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE FUNCTION x.fold(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';
CREATE TABLE users (id uuid PRIMARY KEY DEFAULT x.uuid_generate_v4(), n serial,
  mail x.citext UNIQUE CHECK (mail OPERATOR(x.~) '@'), name text);
CREATE INDEX ON users USING gin (name x.gin_trgm_ops);
CREATE INDEX ON users USING gist (lower(name) x.gist_trgm_ops);
CREATE TRIGGER touch BEFORE UPDATE ON users FOR EACH ROW EXECUTE FUNCTION touch();
CREATE TABLE x.posts (id serial PRIMARY KEY, author uuid REFERENCES users, title text,
  at timestamptz DEFAULT now() CHECK (at <= now()));
INSERT INTO users (mail, name) VALUES ('a@b', 'Ann');
INSERT INTO x.posts (author, title) SELECT id, 'T' FROM users;
ALTER TABLE users OWNER TO {0}; ALTER TABLE x.posts OWNER TO {1};
"""
WITH_CODE = "CREATE INDEX ON x.posts (x.fold(title)); ALTER TABLE users ADD CHECK (x.fold(name) > '')"


@pytest.mark.parametrize("owners", ["shop shop", "postgres postgres", "shop clerk"])
async def test_an_ordinary_database_comes_back_whole(shop: Shop, owners: str) -> None:
    one, other = owners.split()
    await shop.had(ORDINARY.format(one, other) + WITH_CODE * (one == other))
    repair = await shop.mistake("RESET ROLE; DELETE FROM x.posts; DELETE FROM users", "users,x.posts")
    if one == "postgres":
        # A role could shadow a name in the superuser's function.  The error's own remedy must be enough.
        with pytest.raises(UndoRefused, match=r"x\.fold.*The role clerk can create code") as refused:
            await undo(repair)
        await shop.had(f"RESET ROLE; {refused.value.message.partition('run: ')[2]}")
    before = await shop.dump(shop.pair.old)
    assert await undo(repair) == []
    await shop.sql("RESET ROLE; DROP TABLE users, x.posts")
    assert (await shop.pair.restore("s.users", "x.posts")).missing_descriptions == []
    assert await shop.dump(shop.pair.today) == before
    outcome = await shop.undo_drop()
    assert (
        outcome.missing_descriptions,
        [each for each in outcome.notes if "ANALYZE" in each],
    ) == ([], [])
    assert await shop.dump(shop.pair.today) == before
