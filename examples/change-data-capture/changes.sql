INSERT INTO customers VALUES (4, 'Barbara', 'Boston');
UPDATE customers SET city = 'Arlington' WHERE id = 2;

-- A transaction that is rolled back produces no events.
BEGIN;
UPDATE customers SET city = 'Nowhere';
ROLLBACK;

DELETE FROM customers WHERE id = 3;
