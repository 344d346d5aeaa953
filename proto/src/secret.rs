//! Keeps the secrets in URLs out of errors and logs.
//!
//! Users often do not percent-encode their passwords, so these functions work on the raw text. A
//! URL parser would mistake parts of such a password for the host, the path or the name of an
//! option.

/// The advice to show for a URL whose password is not percent-encoded; see [`is_ambiguous`].
pub const HOW_TO_ENCODE: &str =
    "in a password, encode % @ : / ? # & as %25 %40 %3A %2F %3F %23 %26";

/// Replaces the login and the query of a URL with `…`, however malformed it is. It also takes lists,
/// and connection strings with `password=`. Any other text is returned as it is.
#[must_use]
pub fn redact(text: &str) -> String {
    let is_file = text.starts_with('/') && !text.starts_with("//");
    if is_file {
        return text.to_owned();
    }
    let marks = [text.find(['?', '#']).map(|at| at + 1), password_at(text)];
    let query = marks.into_iter().flatten().min();
    let shown = &text[..query.unwrap_or(text.len())];
    let more = if query.is_some() { "…" } else { "" };
    let Some(login_end) = text.rfind('@') else {
        return format!("{shown}{more}");
    };
    let scheme = match shown.find([':', '@']) {
        Some(at) if shown[at..].starts_with("://") => &shown[..at + "://".len()],
        _ => "",
    };
    match shown.get(login_end..).filter(|rest| !rest.is_empty()) {
        Some(rest) => format!("{scheme}…{rest}{more}"),
        // Either the login has a question mark, or the query has an @. The two cannot be told
        // apart, so hide everything after the scheme.
        None => format!("{scheme}…"),
    }
}

/// Where the value of the first `password=` or `pwd=` begins.
fn password_at(text: &str) -> Option<usize> {
    let mut ends = text.match_indices('=').map(|(at, _)| at);
    let end = ends.find(|end| is_password(text[..*end].trim_end()))?;
    Some(end + 1)
}

/// Whether an option of this name holds a secret, as `password` and `sasl.password` do.
#[must_use]
pub fn is_password(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["password", "pwd", "secret", "token"]
        .iter()
        .any(|word| name.ends_with(word))
}

/// Whether a password seems to continue past the point where a URL parser would end it. The
/// remainder would be sent to DNS or to a server as a name, and would appear in errors.
#[must_use]
pub fn is_ambiguous(url: &str) -> bool {
    let Some((_, rest)) = url.split_once("://") else {
        return url.contains('@');
    };
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = place.split_once('/').unwrap_or((place, ""));
    let mut follows_password = false;
    let is_stray = |option: &str| match option.split_once('=') {
        Some((name, _)) => {
            follows_password = is_password(name);
            name.contains('@')
        }
        None => option.contains('@') || (follows_password && !option.is_empty()),
    };
    rest.contains('#')
        || path.contains('@')
        || (authority.contains('@') && !place.contains('/') && query.contains('@'))
        || query.split('&').any(is_stray)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_and_queries_are_redacted_and_the_rest_stays() {
        for (text, shown) in [
            (
                "http://h:1/a,http://[::1]:2/",
                "http://h:1/a,http://[::1]:2/",
            ),
            ("/run/accede@1/a#b", "/run/accede@1/a#b"),
            ("amqp://u:a@b/c, d://é@h:1/v?x=y", "amqp://…@h:1/v?…"),
            ("u:a://b@h:1", "…@h:1"),
            ("etcd://u:a?b@h", "etcd://…"),
            ("etcd://h/x?password=@b", "etcd://…"),
            ("http://h/#a", "http://h/#…"),
            ("host=h Password = a b", "host=h Password =…"),
        ] {
            assert_eq!(redact(text), shown);
        }
    }

    #[test]
    fn url_with_unencoded_delimiters_in_its_password_is_ambiguous() {
        for (url, expected) in [
            ("postgres://u:p%40ss%2Fw@host/db", false),
            ("postgres://u:p@ss@host/db?application_name=a@b", false),
            (
                "kafka://h:9092?sasl.username=a@b&sasl.password=P@ss&",
                false,
            ),
            ("postgres:///db", false),
            ("postgres://u:p@ss/w@host/db", true),
            ("postgres://u:12?w@host/db", true),
            ("mysql://u:p@ss?a=b@host:3306/db", true),
            ("mysql://u:12#w@host/db", true),
            ("kafka://h:9092?sasl.password=a&b", true),
            ("u:p@host/db", true),
        ] {
            assert_eq!(is_ambiguous(url), expected, "{url}");
        }
    }
}
