-- The booking service's table.
CREATE TABLE booking (room TEXT PRIMARY KEY, guest TEXT NOT NULL);
