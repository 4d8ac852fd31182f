//! The interface between allocation networks and the agent's listeners for DNS and for the Consul-compatible catalog
//! API.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

use crate::resolver::TaskResolver;

/// The agent's service discovery. By default there is none.
#[derive(Clone, Debug, Default)]
pub struct ServiceDiscovery {
    /// The listeners that release their port to a job's static port.
    pub listeners: Option<Arc<dyn ReleasePorts>>,
    /// Redirects the DNS queries of isolated tasks (those with their own `/etc/resolv.conf`) to the agent.
    pub resolver: Option<Arc<TaskResolver>>,
}

/// Listeners that close when a job needs their port.
pub trait ReleasePorts: Debug + Send + Sync {
    /// Closes the listeners on these ports, and returns when the ports are free.
    fn release<'a>(&'a self, ports: &'a [u16]) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>>;
}

impl PartialEq for ServiceDiscovery {
    fn eq(&self, other: &Self) -> bool {
        fn is_same_arc<T: ?Sized>(a: Option<&Arc<T>>, b: Option<&Arc<T>>) -> bool {
            a.map(|a| Arc::as_ptr(a).cast::<()>()) == b.map(|b| Arc::as_ptr(b).cast::<()>())
        }
        is_same_arc(self.listeners.as_ref(), other.listeners.as_ref())
            && is_same_arc(self.resolver.as_ref(), other.resolver.as_ref())
    }
}
