//! What the database's functions and constraints do, which a client's statements do not show.

use std::collections::HashMap;

use super::Effects;

/// What is known about the database.
#[derive(Debug, Default)]
pub struct Catalog {
    /// What a call does, by the function's name, including through the functions that it calls.
    /// Functions without any such effect are left out.
    pub functions: HashMap<String, Effects>,
    /// What the trigger functions do. Any write may call them.
    pub triggers: Effects,
    /// What all functions together do.
    pub all: Effects,
    /// Some constraint is DEFERRABLE INITIALLY IMMEDIATE.
    pub has_immediate_constraints: bool,
}
