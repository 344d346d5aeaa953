-- For subscribers that read from Kafka, which forgets the offsets of a group that is away for a week.

-- How far a subscription has read. Delete its row, while no agent runs, to handle a topic again.
CREATE TABLE IF NOT EXISTS accede_position (
    subscription VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL PRIMARY KEY,
    offsets      MEDIUMTEXT CHARACTER SET utf8mb4 NOT NULL
) ENGINE = InnoDB;
