//! Parses a broker's URL, which may list several servers.

use accede_proto::secret::{HOW_TO_ENCODE, is_ambiguous};
use url::Url;

use crate::Error;

/// The URL of one server, and its `durable` option, which is not passed on to the broker's client.
#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) url: Url,
    /// The operator guarantees that acknowledged messages survive a broker crash, so the broker's
    /// durability settings are not checked. Hosted brokers hide or ignore those settings.
    #[cfg_attr(
        not(any(feature = "kafka", feature = "nats", feature = "redis")),
        expect(dead_code)
    )]
    pub(crate) is_durable: bool,
}

impl Address {
    /// Returns at least one address, in the order in which to try them. `rest` follows `scheme://`,
    /// which it may repeat for each server.
    pub(crate) fn list(scheme: &str, rest: &str) -> Result<Vec<Self>, Error> {
        let mut all = Parts::default();
        let repeated = format!("{scheme}://");
        let rest = rest.replace(&format!(", {repeated}"), &format!(",{repeated}"));
        for one in rest.split(&format!(",{repeated}")) {
            if is_ambiguous(&format!("{repeated}{one}")) {
                return Err(invalid(&format!(
                    "has a #, or an @ or & in an unexpected place; {HOW_TO_ENCODE}"
                )));
            }
            all.add(one)?;
        }
        let Parts {
            login,
            hosts,
            path,
            query,
        } = all;
        let at = |host: &str, query: &str| {
            let url = Url::parse(&format!("{repeated}{login}{host}{path}{query}"));
            Self::new(url.map_err(|error| invalid(&format!("is not a URL: {error}")))?)
        };
        let each: Vec<Self> = hosts
            .iter()
            .map(|host| at(host, query))
            .collect::<Result<_, _>>()?;
        match (scheme, &hosts[..]) {
            (_, []) => Err(invalid("has no host")),
            ("kafka", _) if !login.is_empty() => Err(invalid(
                "has a login, which Kafka takes as the options sasl.username and sasl.password",
            )),
            // The Kafka client fails over between the servers by itself.
            ("kafka", [first, _, ..]) => {
                let others = query.replacen('?', "&", 1);
                let query = format!("?bootstrap.servers={}{others}", hosts.join(","));
                Ok(vec![at(first, &query)?])
            }
            // Refuse a list of Redis servers: agents could connect to different ones, each of which
            // holds only some messages.
            ("redis" | "rediss", [_, _, ..]) => Err(invalid(
                "lists several Redis servers, but Sentinel and Redis Cluster are not supported; give \
                 one address that always leads to the primary",
            )),
            _ => Ok(each),
        }
    }

    fn new(mut url: Url) -> Result<Self, Error> {
        // Keep `+` literal. It means a space only in web forms, and many Base64 secrets contain it.
        let query = url.query().map(|query| query.replace('+', "%2B"));
        url.set_query(query.as_deref());
        let (own, others): (Vec<_>, Vec<_>) = url
            .query_pairs()
            .into_owned()
            .partition(|(name, _)| name == "durable");
        if own.iter().any(|(_, value)| value != "true") {
            let text =
                "the option durable in the broker's URL can only be true; otherwise, omit it";
            return Err(Error::Unfit(text.to_owned()));
        }
        if !own.is_empty() {
            url.set_query(None);
            if !others.is_empty() {
                url.query_pairs_mut().extend_pairs(others);
            }
        }
        Ok(Self {
            url,
            is_durable: !own.is_empty(),
        })
    }
}

/// The parts of a URL with their delimiters. All servers share the login, the path and the query.
#[derive(Default)]
struct Parts<'a> {
    login: &'a str,
    hosts: Vec<&'a str>,
    path: &'a str,
    query: &'a str,
}

impl<'a> Parts<'a> {
    /// Adds a URL without its scheme.
    fn add(&mut self, text: &'a str) -> Result<(), Error> {
        let (place, query) = text.split_at(text.find('?').unwrap_or(text.len()));
        let (authority, path) = place.split_at(place.find('/').unwrap_or(place.len()));
        let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        self.hosts
            .extend(hosts.split(',').flat_map(str::split_whitespace));
        let path = path.trim_end_matches(',');
        if path.contains(',') && path.contains(':') {
            return Err(invalid("has a host after its path; list all hosts first"));
        }
        for (shared, given) in [
            (&mut self.login, login),
            (&mut self.path, if path == "/" { "" } else { path }),
            (&mut self.query, query),
        ] {
            if shared.is_empty() {
                *shared = given;
            } else if !given.is_empty() && given != *shared {
                return Err(invalid(
                    "lists servers with different logins, paths or options; they must be the same",
                ));
            }
        }
        Ok(())
    }
}

fn invalid(why: &str) -> Error {
    Error::Unfit(format!("the broker address {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(url: &str) -> Result<Vec<Address>, Error> {
        let (scheme, rest) = url.split_once("://").expect("a scheme");
        Address::list(scheme, rest)
    }

    #[test]
    fn plus_in_a_url_option_is_not_decoded_as_a_space() {
        for more in ["", "&durable=true"] {
            let all = list(&format!("kafka://h:9092?sasl.password=a+b%20c{more}"));
            let all = all.expect("it is valid");
            let options: Vec<_> = all[0].url.query_pairs().collect();
            assert_eq!(options, [("sasl.password".into(), "a+b c".into())]);
        }
    }

    #[test]
    fn servers_listed_in_one_url_share_its_login_path_and_query() {
        for (url, expected) in [
            ("nats://a:1, [::1]:2,/S", "nats://a:1/S nats://[::1]:2/S"),
            ("nats://a:1/, nats://b:2/S,", "nats://a:1/S nats://b:2/S"),
            (
                "amqp://u:p,+@a,amqp://u:p,+@b",
                "amqp://u:p,+@a amqp://u:p,+@b",
            ),
            (
                "kafka://a:1,b:2?x=y",
                "kafka://a:1?bootstrap.servers=a:1,b:2&x=y",
            ),
        ] {
            let all = list(url).expect(url);
            let all: Vec<&str> = all.iter().map(|one| one.url.as_str()).collect();
            assert_eq!(all.join(" "), expected);
        }
    }
}
