-- What the foreign keys do that refer to a table. The placeholder stands for its name.
SELECT kind,
  CAST(IF(deletes, CONCAT('DELETE FROM `', child, '`'), CONCAT('UPDATE `', child, '` SET `', referring, '` = NULL')) AS BINARY),
  CAST(referred AS BINARY), NULL
FROM (
  SELECT CONSTRAINT_NAME, REPLACE(TABLE_NAME, '`', '``') AS child, REPLACE(COLUMN_NAME, '`', '``') AS referring,
    REFERENCED_COLUMN_NAME AS referred
  FROM information_schema.KEY_COLUMN_USAGE WHERE TABLE_SCHEMA = DATABASE() AND REFERENCED_TABLE_NAME = $name) pairs
LEFT JOIN (
  SELECT CONSTRAINT_NAME, DELETE_RULE, UPDATE_RULE FROM information_schema.REFERENTIAL_CONSTRAINTS
  WHERE CONSTRAINT_SCHEMA = DATABASE() AND REFERENCED_TABLE_NAME = $name) rules USING (CONSTRAINT_NAME)
CROSS JOIN (
  SELECT 'delete' AS kind, TRUE AS deletes UNION ALL SELECT 'delete', FALSE UNION ALL SELECT 'cascade', FALSE) actions
-- MariaDB hides the rules from a user who has rights only for single tables.
WHERE COALESCE(
  CASE WHEN kind = 'cascade' THEN UPDATE_RULE NOT IN ('RESTRICT', 'NO ACTION')
    WHEN deletes THEN DELETE_RULE = 'CASCADE'
    ELSE DELETE_RULE LIKE 'SET %' END,
  TRUE)
