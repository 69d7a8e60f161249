CREATE TABLE customers (id integer PRIMARY KEY, name text NOT NULL, city text NOT NULL);
INSERT INTO customers VALUES (1, 'Ada', 'London'), (2, 'Grace', 'New York'), (3, 'Edsger', 'Austin');
