-- The functions that version 0.2.0 left in each database, and so in its backups.
CREATE OR REPLACE FUNCTION pg_catalog.flightmode_take_origin() RETURNS oid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET lock_timeout = '1s' AS $$
DECLARE
  own numeric := (SELECT oid::int8 FROM pg_authid WHERE rolname = session_user);
  this_minute numeric := floor(extract(epoch FROM clock_timestamp()) / 60);
  one record; taken oid;
BEGIN
  IF current_setting('wal_level') = 'logical' OR pg_replication_origin_session_is_setup() THEN RETURN NULL; END IF;
  BEGIN
    LOCK pg_replication_origin IN SHARE UPDATE EXCLUSIVE MODE;
    FOR one IN SELECT roident, roname, state, div(state, 4294967296) AS rests_since FROM pg_replication_origin, greatest(pg_replication_origin_progress(roname, false) - '80000000/0', 0) AS state
      WHERE roname ~ '^flightmode_proxy_[0-9]+$' AND roname <> 'flightmode_proxy_127'
      ORDER BY state <> own, state % 4294967296 <> own, state <> 0, state < 4294967296, state, roident
    LOOP BEGIN
      IF one.state % 4294967296 IN (0, own) OR one.rests_since BETWEEN 1 AND this_minute - 65 THEN
        IF one.state <> own THEN PERFORM pg_replication_origin_advance(one.roname, '80000000/0'::pg_lsn + own); END IF;
        PERFORM pg_replication_origin_session_setup(one.roname);
        taken := one.roident;
        EXIT;
      ELSIF one.rests_since = 0 THEN
        PERFORM pg_replication_origin_advance(one.roname, '80000000/0'::pg_lsn + (one.state + this_minute * 4294967296));
      END IF;
    EXCEPTION WHEN object_in_use THEN NULL;
    END; END LOOP;
    RAISE 'The origin outlasts this error, and the lock does not.';
  EXCEPTION WHEN OTHERS THEN IF taken IS NULL THEN RETURN NULL; END IF;
  END;
  PERFORM pg_replication_origin_xact_setup('0/1', now());
  RETURN taken;
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.flightmode_trusts_origin(oid) RETURNS bool STRICT LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN NOT EXISTS (SELECT FROM pg_replication_origin, greatest(pg_replication_origin_progress(roname, false) - '80000000/0', 0) AS state
    WHERE roident = $1 AND state % 4294967296 NOT IN (0, (SELECT oid::int8 FROM pg_authid WHERE rolname = session_user)));
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.flightmode_set_token(pg_lsn, timestamptz) RETURNS void
STRICT LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF pg_replication_origin_session_progress(false) BETWEEN '0/2' AND '80000000/0' THEN
    RAISE insufficient_privilege USING MESSAGE = 'this session has the origin of a subscriber';
  ELSIF current_setting('session_replication_role') = 'replica' THEN
    IF (SELECT backend_type FROM pg_stat_get_activity(pg_backend_pid())) <> 'client backend' THEN
      RAISE insufficient_privilege USING MESSAGE = 'this session has the origin of a subscriber';
    END IF;
  END IF;
  PERFORM pg_replication_origin_xact_setup('0/1', $2);
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.flightmode_leave_origin() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF pg_replication_origin_session_progress(false) BETWEEN '0/2' AND '80000000/0' THEN
    RAISE insufficient_privilege USING MESSAGE = 'this session has the origin of a subscriber';
  ELSIF current_setting('session_replication_role') = 'replica' THEN
    IF (SELECT backend_type FROM pg_stat_get_activity(pg_backend_pid())) <> 'client backend' THEN
      RAISE insufficient_privilege USING MESSAGE = 'this session has the origin of a subscriber';
    END IF;
  END IF;
  PERFORM pg_replication_origin_session_reset();
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.flightmode_find_table_lock() RETURNS numeric LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE mark numeric;
BEGIN
  LOCK pg_replication_origin IN SHARE UPDATE EXCLUSIVE MODE;
  mark := coalesce(pg_replication_origin_progress('flightmode_proxy_127', false) - '0/0', 0);
  PERFORM pg_replication_origin_advance('flightmode_proxy_127', '0/0'::pg_lsn + mark);
  RAISE 'A mark can be set.  This error frees the lock.';
EXCEPTION WHEN raise_exception THEN RETURN mark;
  WHEN object_in_use THEN RETURN 'Infinity';
END $$;
CREATE OR REPLACE FUNCTION pg_catalog.flightmode_mark_table_lock() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET lock_timeout = 0 AS $$
DECLARE own numeric := CASE WHEN current_setting('wal_level') <> 'logical' THEN pg_current_xact_id()
  ELSE greatest(pg_current_xact_id_if_assigned(), pg_snapshot_xmax(pg_current_snapshot()))
END::text;
BEGIN
  LOCK pg_replication_origin IN SHARE UPDATE EXCLUSIVE MODE;
  PERFORM pg_replication_origin_advance('flightmode_proxy_127', '0/0'::pg_lsn + greatest(own, coalesce(pg_replication_origin_progress('flightmode_proxy_127', false) - '0/0', 0)));
  RAISE 'The mark outlasts this error, and the lock does not.';
EXCEPTION WHEN raise_exception OR undefined_object OR object_in_use THEN NULL;
END $$;
DO $$
DECLARE one record;
BEGIN
  FOR one IN SELECT oid::regprocedure AS routine, grantee::regrole FROM pg_proc, aclexplode(proacl)
    WHERE pronamespace = 'pg_catalog'::regnamespace AND starts_with(proname, 'flightmode_')
    AND grantee NOT IN (0, proowner)
  LOOP EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s CASCADE', one.routine, one.grantee);
  END LOOP;
  UPDATE pg_proc SET proacl = NULL WHERE pronamespace = 'pg_catalog'::regnamespace
    AND starts_with(proname, 'flightmode_') AND proacl IS NOT NULL;
END $$
