//! Parses the names by which go-zero, Kratos and gRPC's own resolvers address a service.

/// A parsed service name: fixed addresses, or an entry in a service registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service<'a> {
    /// Comma-separated `host:port` addresses, optionally after `direct:///`, `dns:///` or
    /// `passthrough:///`.
    Hosts(&'a str),
    /// go-zero's `etcd://HOSTS/KEY`, or `etcd:///HOSTS?key=KEY`.
    GoZero {
        /// The comma-separated addresses of the etcd cluster.
        hosts: &'a str,
        /// The key below which the instances register.
        key: &'a str,
    },
    /// Kratos's `discovery:///NAME`.
    Kratos(&'a str),
    /// A name in a service registry other than go-zero's and Kratos's.
    Other,
}

impl<'a> Service<'a> {
    /// Parses the part of a branch's URL before the method.
    #[must_use]
    pub fn of(place: &'a str) -> Self {
        let Some((scheme, rest)) = place.split_once("://") else {
            return Self::Hosts(place);
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let key = query.split('&').find_map(|pair| pair.strip_prefix("key="));
        match (scheme, rest.split_once('/').unwrap_or((rest, "")), key) {
            (_, (_, ""), _) => Self::Other,
            ("direct" | "dns" | "passthrough", ("", hosts), _) => Self::Hosts(hosts),
            ("etcd" | "discov", ("", hosts), Some(key))
            | ("etcd" | "discov", (hosts, key), None) => Self::GoZero { hosts, key },
            ("discovery", (_, name), _) => Self::Kratos(name),
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Service::*, *};
    use crate::Target;

    #[test]
    fn service_names_of_go_zero_kratos_and_grpc_are_parsed() {
        let go_zero = |hosts, key| GoZero { hosts, key };
        for (name, expected) in [
            ("stock:9000", Hosts("stock:9000")),
            ("[::1]:9000", Hosts("[::1]:9000")),
            ("direct:///a:1,b:2", Hosts("a:1,b:2")),
            ("dns:///stock.shop.svc:9000", Hosts("stock.shop.svc:9000")),
            (
                "etcd://a:2379,b:2379/stock.rpc",
                go_zero("a:2379,b:2379", "stock.rpc"),
            ),
            (
                "etcd://a:2379/shop/stock.rpc",
                go_zero("a:2379", "shop/stock.rpc"),
            ),
            (
                "etcd:///a:2379,b:2379?key=stock.rpc",
                go_zero("a:2379,b:2379", "stock.rpc"),
            ),
            (
                "discovery:///shop.stock.service",
                Kratos("shop.stock.service"),
            ),
            ("discovery://default/stock", Kratos("stock")),
            // These URLs name a DNS server or a service registry that the operator has not
            // configured.
            ("dns://192.0.2.1/stock:9000", Other),
            ("consul://consul:8500/stock.rpc?wait=14s", Other),
            ("k8s://shop/stock:9000", Other),
            ("etcd://a:2379", Other),
        ] {
            let url = format!("{name}/shop.Stock/Deduct");
            let (place, method) = (name, "/shop.Stock/Deduct");
            assert_eq!(Target::of(&url).ok(), Some(Target::Grpc { place, method }));
            assert_eq!(Service::of(name), expected, "{name}");
        }
    }
}
