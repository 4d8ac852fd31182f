//! The third-party example in `../shared/scenarios/mysql-hcl1`: an HCL1 job file, run with `-hcl1`, keeps a database in
//! a host volume. Only the image's registry is replaced, and the image `mysql` contains Debian's MariaDB.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Host, Lab, with_lab};
use nomadd_tests::{scenarios, wait_until};

/// Copies the host's MariaDB server and its libraries, and adds an entrypoint that initialises the database as the
/// official image does.
const IMAGE_SCRIPT: &str = r#"PATH=$PATH:/usr/sbin
server=$(command -v mariadbd) || { echo "no mariadbd here (packaging/install-deps)" >&2; exit 1; }
cp --parents -L $(ldd $server | grep -o '/[^ ]*') .
cp $server bin/mariadbd
mkdir -p usr/share/mysql var/lib/mysql
cp -r /usr/share/mysql/mysql_*.sql /usr/share/mysql/english /usr/share/mysql/charsets usr/share/mysql
echo 'mysql:x:999:999::/var/lib/mysql:/bin/sh' >> etc/passwd
echo 'mysql:x:999:' >> etc/group
cat > entrypoint <<'END'
#!/bin/sh -e
data=/var/lib/mysql
run="mariadbd --no-defaults --user=mysql --datadir=$data --skip-name-resolve"
if [ ! -d $data/mysql ]; then
  [ -n "$MYSQL_ROOT_PASSWORD" ] || { echo "MYSQL_ROOT_PASSWORD is not set" >&2; exit 1; }
  chown mysql $data
  cd /usr/share/mysql
  { printf '%s;\n' 'create database mysql' 'use mysql' 'set @auth_root_socket=null' 'set @skip_auth_anonymous=1'
    cat mysql_system_tables.sql mysql_performance_tables.sql mysql_system_tables_data.sql
    printf '%s;\n' "delete from global_priv where user='root'" 'flush privileges' \
      "create user root@'%' identified by '$MYSQL_ROOT_PASSWORD'" "grant all on *.* to root@'%' with grant option"
  } | $run --bootstrap
fi
exec $run --socket=/tmp/mysql.sock
END
chmod +x entrypoint"#;

/// The client has the host volume that `mysql.nomad` needs.
const AGENT_CONFIG: &str = r#"data_dir = "/tmp/data"
server {
  enabled = true
}
client {
  enabled = true
  host_volume "mysql-vol" {
    path = "/tmp/mysql"
  }
}
"#;

#[test]
fn hcl1_job_persists_its_database_only_with_the_host_volume() {
    with_lab(mysql);
}

async fn mysql(lab: Lab) {
    let Some(job) = scenarios::read_scenario("mysql-hcl1/mysql.nomad") else { return };
    let host = lab.add_host("one");
    let registry = Registry::start_in(host.netns_path()).await;
    let config = ["--config.entrypoint", "/entrypoint", "--config.volume", "/var/lib/mysql"];
    let image = registry.push("mysql:5.7.28", IMAGE_SCRIPT, &config);
    let job = job.replace("\"mysql:5.7.28\"", &format!("\"{image}\""));
    host.sh("mkdir /tmp/mysql");
    host.write_file("agent.hcl", AGENT_CONFIG);
    host.start_agent("agent", "-config=/tmp/agent.hcl");
    host.write_file("mysql.nomad", &job);
    host.write_file("without.nomad", &remove_block(&remove_block(&job, "volume_mount {"), "volume \"mysql-vol\" {"));

    wait_until("the job is run", || async {
        let output = host.ctl(&["job", "run", "-hcl1", "mysql.nomad"]).await;
        if output.code == 0 { Ok(()) } else { Err(output) }
    })
    .await;
    query(&host, "create database kept; create table kept.t (n int); insert into kept.t values (42)").await;
    stop_job(&host).await;
    host.ctl(&["job", "run", "-hcl1", "mysql.nomad"]).await.expect_ok();
    assert_eq!(query(&host, "select n from kept.t").await, "42");
    stop_job(&host).await;

    for _ in 0..2 {
        host.ctl(&["job", "run", "-hcl1", "without.nomad"]).await.expect_ok();
        assert_eq!(
            query(&host, "select count(*) from information_schema.schemata where schema_name='kept'").await,
            "0"
        );
        query(&host, "create database kept").await;
        stop_job(&host).await;
    }
}

/// Removes the block with this header from a job file.
fn remove_block(job: &str, header: &str) -> String {
    let (before, rest) = job.split_once(header).unwrap();
    format!("{before}{}", rest.split_once('}').unwrap().1)
}

/// Runs a statement over the network once the server is up, and returns the result.
async fn query(host: &Host, statement: &str) -> String {
    wait_until("the database responds", || async {
        let client = ["mariadb", "--no-defaults", "-h10.77.0.1", "-uroot", "-prooooot", "-N", "-e", statement];
        let output = host.run(&client).await;
        // Retry only connection failures.
        let is_unreachable = output.stderr.contains("Can't connect") || output.stderr.contains("Lost connection");
        if is_unreachable { Err((output, host.log("agent"))) } else { Ok(output.expect_ok().trim().to_owned()) }
    })
    .await
}

async fn stop_job(host: &Host) {
    host.ctl(&["job", "stop", "mysql-5.7"]).await.expect_ok();
    wait_until("the allocations are complete", || async {
        let allocations = host.get("/v1/job/mysql-5.7/allocations").await?;
        let all_complete =
            allocations.as_array().into_iter().flatten().all(|allocation| allocation["ClientStatus"] == "complete");
        if all_complete { Ok(()) } else { Err(allocations.to_string()) }
    })
    .await;
}
