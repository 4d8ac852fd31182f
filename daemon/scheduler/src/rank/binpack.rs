//! Per-node scores: bin packing, job anti-affinity and preemption. The formulas are Nomad's.

use nomadd_state::ComparableResources;

/// An amount of resources: CPU in MHz, memory and disk in MB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceAmount {
    /// CPU in MHz.
    pub cpu: i64,
    /// Memory in MB.
    pub memory: i64,
    /// Disk in MB.
    pub disk: i64,
}

impl ResourceAmount {
    /// The CPU, memory and disk of a footprint (the total resources of an allocation).
    pub const fn from_comparable(footprint: &ComparableResources) -> Self {
        Self { cpu: footprint.cpu_shares, memory: footprint.memory_mb, disk: footprint.disk_mb }
    }
    /// The sum.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        // Saturate, because a job can request any amount.
        Self {
            cpu: self.cpu.saturating_add(other.cpu),
            memory: self.memory.saturating_add(other.memory),
            disk: self.disk.saturating_add(other.disk),
        }
    }
    /// The difference.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(other.cpu),
            memory: self.memory.saturating_sub(other.memory),
            disk: self.disk.saturating_sub(other.disk),
        }
    }
    /// The first dimension in which `self` plus `extra` exceeds `capacity`. Dimensions that `extra` does not request
    /// are ignored.
    #[inline]
    pub const fn exceeded_dimension(self, extra: Self, capacity: Self) -> Option<&'static str> {
        if extra.cpu > 0 && self.cpu.saturating_add(extra.cpu) > capacity.cpu {
            Some("cpu")
        } else if extra.memory > 0 && self.memory.saturating_add(extra.memory) > capacity.memory {
            Some("memory")
        } else if extra.disk > 0 && self.disk.saturating_add(extra.disk) > capacity.disk {
            Some("disk")
        } else {
            None
        }
    }
}

/// The scheduler algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Algorithm {
    /// Full nodes first.
    #[default]
    Binpack,
    /// Empty nodes first.
    Spread,
}

/// The `binpack` score of a node whose use would be `used`, in 0..=1.
#[inline]
pub fn fit_score(algorithm: Algorithm, used: ResourceAmount, capacity: ResourceAmount) -> f64 {
    let free = |used: i64, capacity: i64| if capacity <= 0 { 0.0 } else { 1.0 - used as f64 / capacity as f64 };
    let pow10 = |exponent: f64| (exponent * std::f64::consts::LOG2_10).exp2();
    let total = pow10(free(used.cpu, capacity.cpu)) + pow10(free(used.memory, capacity.memory));
    match algorithm {
        Algorithm::Binpack => (20.0 - total).clamp(0.0, 18.0) / 18.0,
        Algorithm::Spread => (total - 2.0).clamp(0.0, 18.0) / 18.0,
    }
}

/// The `job-anti-affinity` score, which applies only if there are collisions (allocations of the same group on the
/// node).
#[inline]
pub fn anti_affinity(collisions: u32, count: i64) -> f64 {
    -(f64::from(collisions) + 1.0) / count.max(1) as f64
}

/// The `preemption` score of preempting allocations with these priorities.
pub fn preemption_score(priorities: impl Iterator<Item = i64>) -> f64 {
    let (mut highest, mut sum) = (0, 0);
    for priority in priorities {
        highest = highest.max(priority);
        sum += priority;
    }
    let net_priority = highest as f64 + if highest > 0 { sum as f64 / highest as f64 } else { 0.0 };
    1.0 / (1.0 + (0.0048 * (net_priority - 2048.0)).exp())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount(cpu: i64, memory: i64) -> ResourceAmount {
        ResourceAmount { cpu, memory, disk: 0 }
    }

    #[test]
    fn a_full_node_scores_one_and_an_empty_one_zero() {
        for (algorithm, used, expected) in [
            (Algorithm::Binpack, amount(1000, 1000), 1.0),
            (Algorithm::Binpack, amount(0, 0), 0.0),
            (Algorithm::Binpack, amount(500, 500), (20.0 - 2.0 * 10f64.sqrt()) / 18.0),
            (Algorithm::Binpack, amount(1000, 0), 0.5),
            (Algorithm::Spread, amount(0, 0), 1.0),
            (Algorithm::Spread, amount(1000, 1000), 0.0),
            (Algorithm::Spread, amount(500, 500), (2.0 * 10f64.sqrt() - 2.0) / 18.0),
        ] {
            let score = fit_score(algorithm, used, amount(1000, 1000));
            assert!((score - expected).abs() < 1e-12, "{algorithm:?} {used:?}: {score} is not {expected}");
        }
    }

    #[test]
    fn anti_affinity_and_preemption_scores_match_nomad() {
        assert!((anti_affinity(1, 4) - -0.5).abs() < 1e-12);
        assert!((anti_affinity(2, 3) - -1.0).abs() < 1e-12);
        // net_priority = 30 + 60/30 = 32
        let expected = 1.0 / (1.0 + (0.0048f64 * (32.0 - 2048.0)).exp());
        assert!((preemption_score([30, 20, 10].into_iter()) - expected).abs() < 1e-12);
    }

    #[test]
    fn first_exceeded_dimension_is_reported() {
        let capacity = ResourceAmount { cpu: 10, memory: 10, disk: 10 };
        for (cpu, memory, disk, expected) in
            [(11, 11, 0, Some("cpu")), (10, 11, 11, Some("memory")), (0, 0, 11, Some("disk")), (10, 10, 10, None)]
        {
            assert_eq!(
                ResourceAmount::default().exceeded_dimension(ResourceAmount { cpu, memory, disk }, capacity),
                expected
            );
        }
    }
}
