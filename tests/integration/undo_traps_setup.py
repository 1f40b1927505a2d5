"""The setup that `test_undo_traps.py` shares with other tests."""

OWNED = """
GRANT CREATE ON SCHEMA public TO app; SET ROLE app;
CREATE FUNCTION helper(n int) RETURNS int IMMUTABLE RETURN n;
CREATE FUNCTION modest(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  IF current_user <> 'app' AND (session_user = 'postgres' OR NOT pg_has_role('app', 'USAGE')) THEN
    RAISE 'it runs as %', current_user;
  END IF;
  RETURN helper(n);
END $$;
CREATE DOMAIN small AS int CHECK (modest(VALUE) < 9);
CREATE TABLE t (
  id int PRIMARY KEY CHECK (modest(id) > 0), n small, g int GENERATED ALWAYS AS (modest(id)) STORED
);
INSERT INTO t VALUES (1, 1), (2, 2)
"""
FUNCTIONS = "SELECT (proname, prosecdef, proconfig)::text FROM pg_proc WHERE proname = 'modest'"
