//! Formats the table of nodes.

use std::collections::BTreeMap;

use nomadd_model::{NodeId, NodeListStub};

use crate::table::Table;
use crate::text::{IdLength, or_none};

/// The optional columns.
#[derive(Debug, Default)]
pub struct Columns {
    /// Omits the node pool column, because all nodes are in one pool.
    pub omit_pool: bool,
    /// Adds the operating system.
    pub os: bool,
    /// Adds the number of running allocations per node.
    pub running_allocations: Option<BTreeMap<NodeId, usize>>,
}

/// Formats nodes as a table, in the given order.
pub fn format_table(nodes: &[NodeListStub], id_length: IdLength, columns: Columns) -> String {
    let verbose = id_length == IdLength::Full;
    let mut header = vec!["ID"];
    header.extend((!columns.omit_pool).then_some("Node Pool"));
    header.extend(["DC", "Name", "Class"]);
    header.extend(columns.os.then_some("OS"));
    if verbose {
        header.extend(["Address", "Version"]);
    }
    header.extend(["Drain", "Eligibility", "Status"]);
    header.extend(columns.running_allocations.is_some().then_some("Running Allocs"));
    let mut table = Table::new(&header);
    for node in nodes {
        let mut row = vec![id_length.format(node.id)];
        row.extend((!columns.omit_pool).then(|| node.node_pool.to_string()));
        row.extend([&*node.datacenter, &*node.name, or_none(&node.node_class)].map(str::to_owned));
        row.extend(columns.os.then(|| {
            let name = node.attributes.get("os.name").map(|name| name.to_string()).unwrap_or_default();
            or_none(&name).to_owned()
        }));
        if verbose {
            row.extend([node.address.clone(), node.version.clone()]);
        }
        row.extend([node.drain.to_string(), node.scheduling_eligibility.to_string(), node.status.to_string()]);
        row.extend(
            columns
                .running_allocations
                .as_ref()
                .map(|counts| counts.get(&node.id).copied().unwrap_or_default().to_string()),
        );
        table.add_row(row);
    }
    table.render()
}
