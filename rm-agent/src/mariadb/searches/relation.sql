-- The facts about a table or a view. The placeholders stand for its schema and its name.
SELECT 'table', CAST(TABLE_SCHEMA AS BINARY), CAST(TABLE_NAME AS BINARY), NULL FROM information_schema.TABLES
WHERE TABLE_SCHEMA = $schema AND TABLE_NAME = $name AND TABLE_TYPE <> 'VIEW'
UNION ALL SELECT 'column', CAST(COLUMN_NAME AS BINARY),
  CASE WHEN EXTRA LIKE '%VIRTUAL GENERATED%' OR EXTRA LIKE '%STORED GENERATED%' THEN 'derived'
    WHEN DATA_TYPE IN ('tinyint', 'smallint', 'mediumint', 'int', 'bigint') THEN 'integer'
    -- The catalog shows some characters of labels as question marks.
    WHEN DATA_TYPE = 'enum' AND INSTR(COLUMN_TYPE, CHAR(63 USING ascii)) = 0 THEN 'labels'
    WHEN DATA_TYPE IN ('decimal', 'float', 'double', 'date', 'char', 'varchar', 'tinytext', 'text', 'mediumtext',
      'longtext', 'binary', 'varbinary', 'bit', 'uuid') THEN 'other'
    ELSE 'presence' END,
  CAST(CONCAT_WS('|', COLUMN_TYPE, CHARACTER_SET_NAME, COLLATION_NAME) AS BINARY)
FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = $schema AND TABLE_NAME = $name
UNION ALL SELECT 'key', CAST(COLUMN_NAME AS BINARY), NULL, NULL FROM information_schema.STATISTICS
WHERE TABLE_SCHEMA = $schema AND TABLE_NAME = $name AND INDEX_NAME = 'PRIMARY'
UNION ALL SELECT 'reads', CAST(NULLIF(VIEW_DEFINITION, '') AS BINARY), NULL, NULL FROM information_schema.VIEWS
WHERE TABLE_SCHEMA = $schema AND TABLE_NAME = $name
UNION ALL SELECT CASE EVENT_MANIPULATION WHEN 'INSERT' THEN 'insert' WHEN 'UPDATE' THEN 'update' ELSE 'delete' END,
  CAST(ACTION_STATEMENT AS BINARY), NULL, NULL
FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = $schema AND EVENT_OBJECT_TABLE = $name
