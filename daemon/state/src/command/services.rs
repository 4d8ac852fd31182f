//! Commands about service instances. Registrations arrive with the allocation updates of clients.

use nomadd_model::{Text, api_struct};

api_struct! {
    /// Removes one instance of either provider. The instance reappears when its client next reports the allocation's
    /// services.
    pub struct ServiceDelete {
        pub namespace: Text = "Namespace",
        pub name: Text = "Name",
        pub id: Text = "ID",
    }
}
