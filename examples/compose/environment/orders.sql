CREATE TABLE orders (id serial PRIMARY KEY, number integer, amount integer);
INSERT INTO orders (number, amount) VALUES (1, 10), (2, 20), (2, 20), (3, 30), (1, 10);
