-- For subscribers that read from Kafka, which forgets the offsets of a group that is away for a week.

-- How far a subscription has read. Delete its row, while no agent runs, to handle a topic again.
CREATE TABLE IF NOT EXISTS accede_position (
    subscription text NOT NULL PRIMARY KEY,
    offsets      text NOT NULL
);
