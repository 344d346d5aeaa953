//! The payload in which a branch keeps what its phase-two orders need.
//!
//! Usually this is just the application data. Otherwise it is a zero byte, `p` for a plain XID or `a`
//! for one with an address, the resource id if it is kept, another zero byte, and the data.

/// The content of a branch's payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored<'a> {
    /// Whether the branch was registered with an XID that lacks Seata's `host:port:` prefix. Orders
    /// must repeat the XID's exact text, by which clients find undo records and XA branches.
    pub is_plain: bool,
    /// The client's id for the resource, if the client will not register it again. Otherwise empty.
    pub resource: &'a str,
    /// The application data.
    pub data: &'a str,
}

impl<'a> Stored<'a> {
    /// Parses a payload.
    #[must_use]
    pub fn read(payload: &'a [u8]) -> Self {
        let text = str::from_utf8(payload).unwrap_or_default();
        let parts = text.strip_prefix('\0').and_then(|rest| {
            let (head, data) = rest.split_once('\0')?;
            Some((head.split_at_checked(1)?, data))
        });
        let ((form, resource), data) = parts.unwrap_or((("a", ""), text));
        Self {
            is_plain: form == "p",
            resource,
            data,
        }
    }

    /// Encodes these fields as a branch's payload.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        if !self.is_plain && self.resource.is_empty() && !self.data.starts_with('\0') {
            return self.data.into();
        }
        let form = if self.is_plain { 'p' } else { 'a' };
        let resource = self.resource.replace('\0', "");
        format!("\0{form}{resource}\0{}", self.data).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_format_is_stable_and_older_payloads_are_read_as_application_data() {
        for (is_plain, resource, data, payload) in [
            (false, "", "", ""),
            (false, "", "{}", "{}"),
            (true, "", "", "\0p\0"),
            (false, "db", "{}", "\0adb\0{}"),
            (false, "", "\0p\0", "\0a\0\0p\0"),
        ] {
            let stored = Stored {
                is_plain,
                resource,
                data,
            };
            assert_eq!(stored.to_bytes(), payload.as_bytes());
            assert_eq!(Stored::read(payload.as_bytes()), stored);
        }
    }
}
