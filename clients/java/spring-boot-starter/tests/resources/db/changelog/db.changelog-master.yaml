databaseChangeLog:
  - changeSet:
      id: ${prefix}
      author: tests
      changes:
        - sql: CREATE TABLE IF NOT EXISTS from_liquibase (id int PRIMARY KEY)
        - sql: INSERT INTO customer (email) VALUES ('${prefix}liquibase')
