# Built by `make rpm`, which defines nomadd_version, nomadd_binaries (a directory with nomadd and its helpers; without it cargo
# builds them) and nomadd_changelog (generated from CHANGELOG.md). Paths are literal, because distributions define their macros
# differently or not at all.
%{!?nomadd_version:%global nomadd_version 0.2.0}
%global debug_package %{nil}
%global _build_id_links none
# Disable the build host's post-processing: install-tree compresses the man pages, and this file strips.
%global __os_install_post %{nil}

Name:           nomadd
Version:        %{nomadd_version}
Release:        1
Summary:        Workload orchestrator compatible with Nomad
Group:          System/Daemons
License:        MIT OR Apache-2.0
URL:            https://github.com/nomadd/nomadd
Source0:        nomadd-%{version}.tar.gz
ExclusiveArch:  x86_64 aarch64
# Both own /usr/bin/nomad and /etc/nomad.d/nomad.hcl.
Conflicts:      nomad
# Without root certificates no image can be pulled, even over plain HTTP.
Requires:       ca-certificates
# Optional: for bridge networking and for container port mapping.
Recommends:     containernetworking-plugins
Recommends:     iptables-nft
# RHEL 10 has the netfilter modules xt_comment and xt_addrtype, which the bridge needs, in this package.
Recommends:     kernel-modules-extra
# For artifacts from Git repositories.
Recommends:     git-core
# For isolated tasks to resolve service names.
Recommends:     nftables
Recommends:     iproute

%description
nomadd schedules workloads across a cluster of Linux hosts. Every host runs
this agent; a job file describes a workload, and nomadctl registers it.

It reads HashiCorp Nomad's job files and agent configuration and serves its
HTTP API, in one small process; tasks outlive restarts and upgrades of the
agent. This package contains the agent, the command-line tool nomadctl (also
installed as "nomad" through the alternatives system) and a systemd service
that is disabled by default.

%prep
%setup -q

%build
%{!?nomadd_binaries:CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 cargo build --release --locked --workspace --bins}

%install
packaging/install-tree %{?nomadd_binaries}%{!?nomadd_binaries:target/release} %{buildroot}
strip --strip-unneeded %{buildroot}/usr/bin/nomadd %{buildroot}/usr/libexec/nomadd/nomadd-executor \
    %{buildroot}/usr/libexec/nomadd/nomadd-launcher
install -d -m 711 %{buildroot}/var/lib/nomadd
# Placeholders for the links that update-alternatives creates, so that the package owns them.
install -d %{buildroot}/etc/alternatives
for name in nomad nomad.1.gz; do ln -s /nowhere %{buildroot}/etc/alternatives/$name; done
ln -s /etc/alternatives/nomad %{buildroot}/usr/bin/nomad
ln -s /etc/alternatives/nomad.1.gz %{buildroot}/usr/share/man/man1/nomad.1.gz
install -D -m 644 -t %{buildroot}/usr/share/licenses/nomadd LICENSE LICENSE-MIT LICENSE-APACHE

# Every step is skipped where its program is missing (containers, other init systems), and none fails the transaction.
%post
if command -v systemd-sysusers >/dev/null 2>&1; then systemd-sysusers nomadd.conf || :; fi
if command -v systemd-tmpfiles >/dev/null 2>&1; then systemd-tmpfiles --create nomadd.conf || :; fi
if command -v update-alternatives >/dev/null 2>&1; then
    update-alternatives --install /usr/bin/nomad nomad /usr/bin/nomadctl 50 \
        --slave /usr/share/man/man1/nomad.1.gz nomad.1.gz /usr/share/man/man1/nomadctl.1.gz || :
fi
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi
if [ "$1" -eq 1 ]; then
    echo "nomadd: review /etc/nomad.d/nomad.hcl, then start the agent: systemctl enable --now nomadd"
fi

%preun
if [ "$1" -eq 0 ]; then
    if [ -d /run/systemd/system ]; then systemctl --no-reload disable --now nomadd.service || :; fi
    if command -v update-alternatives >/dev/null 2>&1; then update-alternatives --remove nomad /usr/bin/nomadctl || :; fi
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

# At the end of the whole transaction, when all new files are installed and all old ones removed.
%posttrans
if [ -d /run/systemd/system ] && systemctl --quiet is-active nomadd.service; then
    # KillMode=process: only the agent exits, and the new one adopts its tasks.
    echo "nomadd: restarting the agent; its tasks go on"
    systemctl try-restart nomadd.service || :
fi

%files
%license /usr/share/licenses/nomadd
/usr/bin/nomadd
/usr/bin/nomadctl
%ghost /usr/bin/nomad
%ghost /usr/share/man/man1/nomad.1.gz
%ghost /etc/alternatives/nomad
%ghost /etc/alternatives/nomad.1.gz
%dir /usr/libexec/nomadd
/usr/libexec/nomadd/nomadd-executor
/usr/libexec/nomadd/nomadd-image
/usr/libexec/nomadd/nomadd-launcher
/usr/lib/systemd/system/nomadd.service
/usr/lib/sysusers.d/nomadd.conf
/usr/lib/tmpfiles.d/nomadd.conf
%attr(0750,root,root) %dir /etc/nomad.d
%attr(0640,root,root) %config(noreplace) /etc/nomad.d/nomad.hcl
%attr(0711,root,root) %dir /var/lib/nomadd
/usr/share/bash-completion/completions/nomadctl
/usr/share/zsh/site-functions/_nomadctl
/usr/share/fish/vendor_completions.d/nomadctl.fish
%doc /usr/share/man/man1/nomadctl*.1.gz
%doc /usr/share/man/man8/nomadd.8.gz
%doc /usr/share/doc/nomadd

%changelog
%{?nomadd_changelog:%include %{nomadd_changelog}}
