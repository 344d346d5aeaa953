-- Added to the shop's tables in ../../../account/migrations/postgres.

-- A welcome offer ends with the customer's first payment. The service deletes the offer, and
-- PostgreSQL deletes its coupons.
CREATE TABLE welcome_offers (
    user_id bigint      PRIMARY KEY,
    made_at timestamptz NOT NULL DEFAULT clock_timestamp()
);

CREATE TABLE coupons (
    code    uuid   PRIMARY KEY DEFAULT gen_random_uuid(),
    user_id bigint NOT NULL REFERENCES welcome_offers (user_id) ON DELETE CASCADE,
    percent int    NOT NULL
);

-- Written only by the trigger.
CREATE TABLE ledger (
    id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    user_id bigint NOT NULL,
    change  bigint NOT NULL
);

CREATE FUNCTION record_payment() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ledger (user_id, change) VALUES (NEW.user_id, NEW.balance - OLD.balance);
    RETURN NULL;
END $$;

CREATE TRIGGER record_payment AFTER UPDATE OF balance ON accounts
FOR EACH ROW EXECUTE FUNCTION record_payment();

INSERT INTO welcome_offers SELECT generate_series(1, 100);

INSERT INTO coupons (user_id, percent) SELECT user_id, percent FROM welcome_offers, unnest(ARRAY[5, 10]) percent;
