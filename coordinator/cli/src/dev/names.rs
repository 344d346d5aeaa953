//! Gives each database a name and an id that no other has had at this coordinator.
//!
//! Test runners create the same name again and again, and a copy of a database has the id of the
//! original. The coordinator would refuse both for as long as it remembers the earlier database.
//!
//! The names are stored beside the log, whose orders must reach the same databases in the next run.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::home::Home;

const FILE: &str = "names";

pub(super) struct Names {
    all: Mutex<Vec<Named>>,
    home: Arc<Home>,
}

#[derive(Serialize, Deserialize)]
struct Named {
    /// Identifies one set of Accede's tables, also after they were emptied.
    place: String,
    database: String,
    resource: String,
    id: u128,
}

impl Names {
    pub(super) fn load(home: Arc<Home>) -> Self {
        let stored = home.read(FILE);
        let all = stored.and_then(|text| serde_json::from_str(&text).ok());
        Self {
            all: Mutex::new(all.unwrap_or_default()),
            home,
        }
    }

    /// Frees all resource names but these.
    pub(super) fn keep_only(&self, resources: &[String]) {
        let mut all = self.all.lock();
        all.retain(|named| resources.contains(&named.resource));
    }

    pub(super) fn knows(&self, place: &str) -> bool {
        self.all.lock().iter().any(|named| named.place == place)
    }

    /// Records that the tables at `place` are gone. On MySQL, the next ones have the same place.
    pub(super) fn vacate(&self, place: &str) {
        let mut all = self.all.lock();
        if let Some(named) = all.iter_mut().find(|named| named.place == place) {
            named.place.clear();
        }
    }

    /// Returns the resource name and the id for the tables at `place`, which have the id `found`.
    pub(super) fn assign(
        &self,
        place: &str,
        database: &str,
        found: Uuid,
    ) -> Result<(String, Uuid), String> {
        let mut all = self.all.lock();
        if let Some(named) = all.iter_mut().find(|named| named.place == place) {
            database.clone_into(&mut named.database);
            return Ok((named.resource.clone(), Uuid::from_u128(named.id)));
        }
        let (mut resource, mut number) = (database.to_owned(), 1);
        while all.iter().any(|named| named.resource == resource) {
            number += 1;
            resource = format!("{database}-{number}");
        }
        let is_copy = all.iter().any(|named| named.id == found.as_u128());
        let id = if is_copy { Uuid::new_v4() } else { found };
        all.push(Named {
            place: place.to_owned(),
            database: database.to_owned(),
            resource: resource.clone(),
            id: id.as_u128(),
        });
        let text = serde_json::to_string(&*all).map_err(|error| error.to_string())?;
        self.home.write(FILE, &text)?;
        Ok((resource, id))
    }

    /// The database that was given this resource name.
    pub(super) fn database_of(&self, resource: &str) -> Option<String> {
        let all = self.all.lock();
        let named = all.iter().find(|named| named.resource == resource)?;
        Some(named.database.clone())
    }
}
