"""The setup that `test_staging_scrub.py` shares with other tests."""

TWO_OWNERS = """
SET search_path = public;
CREATE ROLE shop; CREATE ROLE bank; GRANT CREATE ON SCHEMA public TO shop, bank;
SET ROLE bank; CREATE TABLE accounts AS SELECT 'real' AS iban;
SET ROLE shop; CREATE TABLE carts AS SELECT '' AS note;
CREATE FUNCTION peek() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN NEW.note := iban FROM public.accounts; RETURN NEW; END';
CREATE TRIGGER peek BEFORE UPDATE ON carts FOR EACH ROW EXECUTE FUNCTION peek(); RESET ROLE
"""
