-- Lets a branch find out whether one of its rows was undone after the application had read it.
--
-- accede_meta.undos counts the local transactions that have undone branches.
-- undo_log.row_keys has an 8-byte hash of each of the branch's row locks.
-- undo_log.undone_by is the number of the local transaction that has undone the branch.

-- MySQL has no IF NOT EXISTS for columns.
SET @accede_change = IF(EXISTS (SELECT 1 FROM information_schema.columns
    WHERE table_schema = DATABASE() AND table_name = 'accede_meta' AND column_name = 'undos'), 'DO 0',
'ALTER TABLE accede_meta ADD COLUMN undos BIGINT NOT NULL DEFAULT 0');
PREPARE accede_change_meta FROM @accede_change;
SET @accede_change = IF(EXISTS (SELECT 1 FROM information_schema.columns
    WHERE table_schema = DATABASE() AND table_name = 'undo_log' AND column_name = 'undone_by'), 'DO 0',
'ALTER TABLE undo_log ADD COLUMN row_keys MEDIUMBLOB, ADD COLUMN undone_by BIGINT,
    ADD INDEX undo_log_undone_by (undone_by)');
PREPARE accede_change_log FROM @accede_change;

-- Branches queue up behind this change while it waits for a long transaction. If it fails, run it again.
SET @accede_lock_wait = @@lock_wait_timeout, lock_wait_timeout = 5;
EXECUTE accede_change_meta;
EXECUTE accede_change_log;
SET lock_wait_timeout = @accede_lock_wait;
DEALLOCATE PREPARE accede_change_meta;
DEALLOCATE PREPARE accede_change_log;
