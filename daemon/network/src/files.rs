//! Renders the `/etc/hosts` and `/etc/resolv.conf` files of a network namespace. The `networks` module writes them.

use std::net::{IpAddr, Ipv4Addr};

use nomadd_model::spec::DNSConfig;

/// The upstream name servers of hosts whose `/etc/resolv.conf` lists only systemd's loopback stub.
pub const SYSTEMD_UPSTREAM_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// Renders `/etc/hosts`: the loopback entries, `_gateway` (systemd's name for the default gateway), and the hostname.
pub fn render_hosts(gateway: Option<IpAddr>, addresses: &[&str], hostname: &str) -> String {
    let mut text = String::from(
        "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\nfe00::0 ip6-localnet\nff00::0 ip6-mcastprefix\n\
         ff02::1 ip6-allnodes\nff02::2 ip6-allrouters\n",
    );
    if let Some(gateway) = gateway {
        text.push_str(&format!("{gateway} _gateway\n"));
    }
    for address in addresses.iter().filter(|address| !address.is_empty() && !hostname.is_empty()) {
        let short = hostname.split('.').next().unwrap_or_default();
        let names = if short == hostname { hostname.to_owned() } else { format!("{hostname} {short}") };
        text.push_str(&format!("{address} {names}\n"));
    }
    text
}

/// Renders `resolv.conf` from the requested values, with the host's as defaults. A separate namespace cannot reach the
/// host's loopback, so those name servers are dropped; `upstream_conf` then supplies the servers behind the host's
/// stub.
pub fn render_resolv_conf(
    requested: Option<&DNSConfig>,
    host_conf: &str,
    upstream_conf: &str,
    isolation: NetworkIsolation,
) -> String {
    let mut defaults = parse_resolv_conf(host_conf);
    if isolation == NetworkIsolation::Isolated {
        let reachable = |servers: &[String]| servers.iter().filter(|server| !is_loopback(server)).cloned().collect();
        let mut servers: Vec<String> = reachable(&defaults.0);
        if servers.is_empty() {
            servers = reachable(&parse_resolv_conf(upstream_conf).0);
        }
        defaults.0 = servers;
    }
    let (servers, searches, options) = defaults;
    let requested_or = |requested_list: Option<&Option<Vec<String>>>, defaults: Vec<String>| match requested_list {
        Some(Some(requested)) if !requested.is_empty() => requested.clone(),
        _ => defaults,
    };
    let servers = requested_or(requested.map(|dns| &dns.servers), servers);
    let searches = requested_or(requested.map(|dns| &dns.searches), searches);
    let options = requested_or(requested.map(|dns| &dns.options), options);
    let mut text = String::new();
    if !searches.is_empty() {
        text.push_str(&format!("search {}\n", searches.join(" ")));
    }
    for server in servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    if !options.is_empty() {
        text.push_str(&format!("options {}\n", options.join(" ")));
    }
    text
}

/// Like [`render_resolv_conf`], with the defaults read from the files of this host.
pub fn resolv_conf_from_host(requested: Option<&DNSConfig>, isolation: NetworkIsolation) -> String {
    let [host, upstream] = ["/etc/resolv.conf", SYSTEMD_UPSTREAM_RESOLV_CONF]
        .map(|path| std::fs::read_to_string(path).unwrap_or_default());
    render_resolv_conf(requested, &host, &upstream, isolation)
}

/// The IPv4 name servers of a `resolv.conf`, in order.
pub(crate) fn ipv4_servers(text: &str) -> Vec<Ipv4Addr> {
    parse_resolv_conf(text).0.iter().filter_map(|server| server.parse().ok()).collect()
}

/// Rewrites a `resolv.conf` so that queries go to `first` before any other server. Firewall rules redirect the queries
/// for `first` to the agent.
pub(crate) fn with_first_server(text: &str, first: Ipv4Addr) -> String {
    let (mut servers, searches, mut options) = parse_resolv_conf(text);
    // Queries over IPv6 are not redirected, and musl would accept their NXDOMAIN. IPv6 servers are retained only if
    // there is no IPv4 server.
    if !ipv4_servers(text).is_empty() {
        servers.retain(|server| server.parse::<Ipv4Addr>().is_ok_and(|server| server != first));
    }
    servers.insert(0, first.to_string());
    options.retain(|option| option != "rotate");
    let dns = DNSConfig { servers: Some(servers), searches: Some(searches), options: Some(options) };
    render_resolv_conf(Some(&dns), "", "", NetworkIsolation::Host)
}

/// Whether the tasks run in their own network namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkIsolation {
    /// The tasks have their own network namespace, so the host's loopback is unreachable.
    Isolated,
    /// The tasks use the host's network.
    Host,
}

/// Parses the name servers, search domains and options of a `resolv.conf`.
fn parse_resolv_conf(text: &str) -> (Vec<String>, Vec<String>, Vec<String>) {
    let (mut servers, mut searches, mut options) = (Vec::new(), Vec::new(), Vec::new());
    for line in text.lines() {
        let mut fields = line.split_ascii_whitespace();
        let rest = |fields: std::str::SplitAsciiWhitespace<'_>| fields.map(str::to_owned).collect::<Vec<_>>();
        match fields.next() {
            Some("nameserver") => servers.extend(fields.next().map(str::to_owned)),
            // The last such line wins.
            Some("search" | "domain") => searches = rest(fields),
            Some("options") => options.extend(rest(fields)),
            _ => {}
        }
    }
    (servers, searches, options)
}

fn is_loopback(server: &str) -> bool {
    let without_zone = server.split('%').next().unwrap_or_default();
    without_zone.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns the first value that is empty or would break its line in `resolv.conf`.
pub fn find_invalid_value(dns: &DNSConfig) -> Option<&str> {
    let lists = [&dns.servers, &dns.searches, &dns.options];
    let values = lists.into_iter().flatten().flatten();
    values.map(String::as_str).find(|text| !is_single_word(text))
}

/// Whether `text` stays one field of one line when it is written to `/etc/hosts` or `/etc/resolv.conf`.
pub(crate) fn is_single_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_control() || c.is_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(texts: &[&str]) -> Option<Vec<String>> {
        Some(texts.iter().map(|text| (*text).to_owned()).collect())
    }

    #[test]
    fn namespace_does_not_use_the_hosts_loopback_resolver() {
        let host = "# stub\nnameserver 127.0.0.53\noptions edns0 trust-ad\nsearch lan\n";
        let upstream = "nameserver 10.0.0.1\nnameserver 10.0.0.2\n";
        let text = render_resolv_conf(None, host, upstream, NetworkIsolation::Isolated);
        assert_eq!(text, "search lan\nnameserver 10.0.0.1\nnameserver 10.0.0.2\noptions edns0 trust-ad\n");
        let text = render_resolv_conf(None, host, upstream, NetworkIsolation::Host);
        assert_eq!(text, "search lan\nnameserver 127.0.0.53\noptions edns0 trust-ad\n");
        assert_eq!(render_resolv_conf(None, "nameserver ::1\n", "", NetworkIsolation::Isolated), "");
    }

    #[test]
    fn job_dns_settings_override_the_hosts_per_field() {
        let requested = DNSConfig { servers: list(&["1.1.1.1"]), searches: None, options: list(&[]) };
        let text = render_resolv_conf(
            Some(&requested),
            "search lan\nnameserver 9.9.9.9\noptions a\n",
            "",
            NetworkIsolation::Isolated,
        );
        assert_eq!(text, "search lan\nnameserver 1.1.1.1\noptions a\n");
    }

    #[test]
    fn agent_is_queried_first_and_the_hosts_servers_remain() {
        let first = Ipv4Addr::new(127, 53, 0, 1);
        let host = "search lan\nnameserver fd00::1\nnameserver 10.0.0.1\noptions rotate ndots:2\n";
        let expected = "search lan\nnameserver 127.53.0.1\nnameserver 10.0.0.1\noptions ndots:2\n";
        assert_eq!(with_first_server(host, first), expected);
        assert_eq!(with_first_server(expected, first), expected);
        assert_eq!(with_first_server("nameserver fd00::1\n", first), "nameserver 127.53.0.1\nnameserver fd00::1\n");
    }

    #[test]
    fn hosts_lists_the_hostname_and_the_gateway() {
        let gateway = Some(IpAddr::from([172, 26, 64, 1]));
        let text = render_hosts(gateway, &["172.26.64.2", "fd00::2", ""], "web.lan");
        assert!(text.ends_with("\n172.26.64.1 _gateway\n172.26.64.2 web.lan web\nfd00::2 web.lan web\n"), "{text}");
        assert!(render_hosts(None, &["172.26.64.2"], "").ends_with("ip6-allrouters\n"));
    }

    #[test]
    fn finds_values_that_would_break_their_line() {
        let requested =
            DNSConfig { servers: list(&["1.1.1.1"]), searches: list(&["a\nnameserver 6.6.6.6"]), options: None };
        assert_eq!(find_invalid_value(&requested), Some("a\nnameserver 6.6.6.6"));
        assert_eq!(find_invalid_value(&DNSConfig { servers: list(&["1.1.1.1"]), ..DNSConfig::default() }), None);
    }
}
