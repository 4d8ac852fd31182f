//! Commands about service instances. Registrations arrive with the allocation updates of clients.

use nomadd_model::{SharedStr, api_struct};

api_struct! {
    /// Removes one instance of either provider, `nomad` or `consul`. The instance reappears when its client next
    /// reports the allocation's services.
    pub struct ServiceDelete {
        pub namespace: SharedStr = "Namespace",
        pub name: SharedStr = "Name",
        pub id: SharedStr = "ID",
    }
}
