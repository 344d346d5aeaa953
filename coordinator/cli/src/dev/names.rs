//! Gives each database a name and an id that no other has had at this coordinator.
//!
//! Test runners create the same name again and again, and a copy of a database has the id of the
//! original. The coordinator would refuse both for as long as it remembers the earlier database.

use parking_lot::Mutex;
use uuid::Uuid;

#[derive(Default)]
pub(super) struct Names(Mutex<Vec<Named>>);

struct Named {
    /// Identifies one set of Accede's tables, also after they were emptied.
    place: String,
    database: String,
    resource: String,
    id: Uuid,
}

impl Names {
    pub(super) fn knows(&self, place: &str) -> bool {
        self.0.lock().iter().any(|named| named.place == place)
    }

    /// Records that the tables at `place` are gone. On MySQL, the next ones have the same place.
    pub(super) fn vacate(&self, place: &str) {
        let mut all = self.0.lock();
        if let Some(named) = all.iter_mut().find(|named| named.place == place) {
            named.place.clear();
        }
    }

    /// Returns the resource name and the id for the tables at `place`, which have the id `found`.
    pub(super) fn assign(&self, place: &str, database: &str, found: Uuid) -> (String, Uuid) {
        let mut all = self.0.lock();
        if let Some(named) = all.iter_mut().find(|named| named.place == place) {
            database.clone_into(&mut named.database);
            return (named.resource.clone(), named.id);
        }
        let (mut resource, mut number) = (database.to_owned(), 1);
        while all.iter().any(|named| named.resource == resource) {
            number += 1;
            resource = format!("{database}-{number}");
        }
        let is_copy = all.iter().any(|named| named.id == found);
        let id = if is_copy { Uuid::new_v4() } else { found };
        all.push(Named {
            place: place.to_owned(),
            database: database.to_owned(),
            resource: resource.clone(),
            id,
        });
        (resource, id)
    }

    /// The database that was given this resource name.
    pub(super) fn database_of(&self, resource: &str) -> Option<String> {
        let all = self.0.lock();
        let named = all.iter().find(|named| named.resource == resource)?;
        Some(named.database.clone())
    }
}
