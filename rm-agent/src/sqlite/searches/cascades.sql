-- What the foreign keys do that refer to a table. The placeholder stands for its name.
SELECT kinds.column1,
  CASE WHEN kinds.column1 = 'delete' AND f.on_delete = 'CASCADE' THEN format('DELETE FROM "%w"', child.name)
    ELSE format('UPDATE "%w" SET "%w" = NULL', child.name, f."from") END,
  coalesce(f."to", (SELECT name FROM pragma_table_info(f."table", 'main') WHERE pk = f.seq + 1)), NULL
FROM main.sqlite_schema child, pragma_foreign_key_list(child.name, 'main') f, (VALUES ('delete'), ('cascade')) kinds
WHERE child.type = 'table' AND child.rootpage > 0 AND f."table" = $name COLLATE NOCASE
  AND iif(kinds.column1 = 'delete', f.on_delete, f.on_update) NOT IN ('RESTRICT', 'NO ACTION')
