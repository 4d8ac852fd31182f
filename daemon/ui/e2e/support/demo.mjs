// Demo jobs and variables that give every view some content.

import {
  QUICK_UPDATE,
  api,
  waitForDeployment,
  get,
  job,
  waitForRunningAllocation,
  submit,
  task,
  waitUntil,
} from "./agent.mjs";

const resources = (cpu, memory) => `resources {\n        cpu    = ${cpu}\n        memory = ${memory}\n      }`;
const serve = (name) =>
  `n=0; while :; do n=$((n + 1)); echo "$(date +%T) INFO ${name} GET /items/$n 200"; sleep 0.5; done`;
const service = (name, check = "") => `network {
      port "http" {}
    }
    service {
      name     = "${name}"
      provider = "nomad"
      port     = "http"
      tags     = ["http", "public"]${check}
    }`;

const CHECK = `
      check {
        type     = "http"
        path     = "/health"
        interval = "1s"
        timeout  = "1s"
      }`;
const HTTP_SERVER = `exec ${process.execPath} -e 'http.createServer((_, response) => response.end("ok")).listen(process.env.NOMAD_PORT_http, process.env.NOMAD_IP_http)'`;

const storefront = (release) =>
  job("storefront", {
    jobBody: `update {
    canary           = 1
    min_healthy_time = "100ms"
  }
  ui {
    description = "The shop that customers see."
    link {
      label = "Runbook"
      url   = "https://example.com/runbook"
    }
  }`,
    group: `count = 3\n    ${service("storefront")}`,
    tasks: task(
      "server",
      serve("storefront"),
      `${resources(150, 1024)}
      env {
        RELEASE = "${release}"
      }
      action "uptime" {
        command = "/bin/cat"
        args    = ["/proc/uptime"]
      }`,
    ),
  });

const dependsOn = (name) => `depends_on "${name}" {}`;

export async function seed() {
  await submit(
    job("postgres", {
      jobBody: QUICK_UPDATE,
      group: service("postgres"),
      tasks: task("db", serve("postgres"), resources(400, 2048)),
    }),
  );
  await submit(
    job("orders", {
      jobBody: `${QUICK_UPDATE}\n  ${dependsOn("postgres")}`,
      group: `count = 2\n    ${service("orders", CHECK)}`,
      tasks: task("api", HTTP_SERVER, resources(100, 512)),
    }),
  );
  await submit(job("checkout", { jobBody: `${QUICK_UPDATE}\n  ${dependsOn("orders")}\n  ${dependsOn("postgres")}` }));
  await submit(storefront("1.4.2"));
  await submit(
    job("backup", {
      jobBody: 'type = "batch"\n  periodic {\n    crons = ["0 3 * * *"]\n  }',
      tasks: task("dump", "echo done"),
    }),
  );
  await submit(
    job("thumbnails", {
      jobBody: 'type = "batch"\n  parameterized {\n    meta_required = ["image"]\n  }',
      tasks: task("resize", "echo done"),
    }),
  );
  await submit(job("search", { tasks: task("index", "exec sleep 1000", resources(100, 65_536)) }));
  await api("PUT", "/v1/job/backup/periodic/force");
  await api("PUT", "/v1/var/nomad/jobs/orders", { Items: { db_user: "orders", db_password: "example" } });
  await waitForDeployment("storefront");
  await submit(storefront("1.5.0"));
  await waitUntil("the canary is healthy", async () => {
    const { JobVersion, TaskGroups } = await get("/v1/job/storefront/deployment");
    return JobVersion === 1 && TaskGroups.storefront.HealthyAllocs === 1;
  });
  await waitForDeployment("checkout");
  return waitForRunningAllocation("storefront");
}
