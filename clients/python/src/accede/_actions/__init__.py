"""Actions, sagas and messages, and the callbacks that the coordinator sends to them."""
