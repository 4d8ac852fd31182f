//! Compiles seccomp rules to classic BPF. Calls with argument conditions are tested first; the others are grouped into
//! ranges of consecutive numbers with the same action.
//!
//! The result is a linear scan, because recent kernels cache the calls that are always allowed.

use std::collections::BTreeMap;

use super::{
    ARCHITECTURE_OFFSET, ARGUMENTS_OFFSET, NATIVE_ARCHITECTURE, RETURN_ENOSYS, RETURN_EPERM, SYSCALL_NUMBER_OFFSET,
};
use crate::container::BpfInstruction;

/// The kernel's limit, `BPF_MAXINSNS`.
const MAX_INSTRUCTIONS: usize = 4096;
/// Numbers from this one on belong to the x32 ABI of x86-64.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;

/// How an argument is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `==`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>=`
    GreaterOrEqual,
    /// `>`
    Greater,
}

/// A condition on one argument of a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    /// The argument's index, from 0 to 5.
    pub argument: u8,
    /// The operator.
    pub comparison: Comparison,
    /// The bits that are compared.
    pub mask: u64,
    /// The right-hand operand.
    pub value: u64,
}

/// The action for a system call if all conditions hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The system call number.
    pub number: u32,
    /// Empty if the rule always applies.
    pub conditions: Vec<Condition>,
    /// The `SECCOMP_RET_*` value to return.
    pub action: u32,
}

/// All rules of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The action if no rule matches.
    pub default: u32,
    /// Conditional rules for the same call are tried in this order.
    pub rules: Vec<Rule>,
}

fn instruction(code: u32, value: u32) -> BpfInstruction {
    BpfInstruction { code: code as u16, jump_true: 0, jump_false: 0, value }
}

fn load(offset: u32) -> BpfInstruction {
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset)
}

fn ret(value: u32) -> BpfInstruction {
    instruction(libc::BPF_RET | libc::BPF_K, value)
}

fn jump_always(instructions: usize) -> BpfInstruction {
    instruction(libc::BPF_JMP | libc::BPF_JA, instructions as u32)
}

fn jump(code: u32, value: u32, jump_true: u8, jump_false: u8) -> BpfInstruction {
    BpfInstruction { jump_true, jump_false, ..instruction(libc::BPF_JMP | code | libc::BPF_K, value) }
}

impl Filter {
    /// Compiles the filter, or returns the reason if it exceeds the kernel's limit.
    pub fn compile(&self) -> Result<Vec<BpfInstruction>, String> {
        let Self { default, rules } = self;
        // As in libseccomp, the first unconditional rule for a call overrides all its other rules.
        let mut unconditional: BTreeMap<u32, u32> = BTreeMap::new();
        for rule in rules.iter().filter(|rule| rule.conditions.is_empty()) {
            unconditional.entry(rule.number).or_insert(rule.action);
        }
        let mut with_conditions: BTreeMap<u32, Vec<&Rule>> = BTreeMap::new();
        for rule in rules.iter().filter(|rule| !unconditional.contains_key(&rule.number)) {
            with_conditions.entry(rule.number).or_default().push(rule);
        }
        let mut program = vec![
            load(ARCHITECTURE_OFFSET),
            jump(libc::BPF_JEQ, NATIVE_ARCHITECTURE, 1, 0),
            // Other architectures use different system call numbers. 32-bit calls are also blocked because `socketcall`
            // hides the socket family, and 64-bit programs could use it too.
            ret(RETURN_ENOSYS),
            load(SYSCALL_NUMBER_OFFSET),
            jump(libc::BPF_JGE, X32_SYSCALL_BIT, 0, 1),
            ret(RETURN_ENOSYS),
        ];
        for (number, rules) in &with_conditions {
            let mut block = Vec::new();
            for Rule { conditions, action, .. } in rules {
                block.extend(compile_conditions(conditions));
                block.push(ret(*action));
            }
            block.push(ret(*default));
            program.extend([jump(libc::BPF_JEQ, *number, 1, 0), jump_always(block.len())]);
            program.extend(block);
        }
        for (first, last, action) in ranges(&unconditional) {
            program.extend([jump(libc::BPF_JGE, first, 0, 2), jump(libc::BPF_JGT, last, 1, 0), ret(action)]);
        }
        if *default == RETURN_EPERM {
            // Calls newer than the profile fail with `ENOSYS`, so that programs fall back to older ones.
            let newest = rules.iter().map(|rule| rule.number).max().unwrap_or(0);
            program.extend([jump(libc::BPF_JGT, newest, 0, 1), ret(RETURN_ENOSYS)]);
        }
        program.push(ret(*default));
        match program.len() {
            length if length > MAX_INSTRUCTIONS => Err(format!(
                "it compiles to {length} instructions, but the kernel allows {MAX_INSTRUCTIONS}: combine system \
                 calls with the same action into one rule"
            )),
            _ => Ok(program),
        }
    }
}

/// Compiles conditions that fall through if all hold, and otherwise skip the return instruction that follows them.
fn compile_conditions(conditions: &[Condition]) -> Vec<BpfInstruction> {
    let blocks: Vec<_> = conditions.iter().map(compile_condition).collect();
    let mut remaining: usize = blocks.iter().map(Vec::len).sum();
    let mut instructions = Vec::with_capacity(remaining);
    for mut block in blocks {
        for instruction in &mut block {
            remaining -= 1;
            if u32::from(instruction.code) == libc::BPF_JMP | libc::BPF_JA {
                instruction.value = remaining as u32 + 1;
            }
        }
        instructions.extend(block);
    }
    instructions
}

/// Compiles one condition. It falls through if it holds, and otherwise reaches a `jump_always` whose target the caller
/// sets. Classic BPF has 32-bit registers, so the upper half of the argument is compared first.
fn compile_condition(condition: &Condition) -> Vec<BpfInstruction> {
    let Condition { argument, comparison, mask, value } = condition;
    let (low_offset, high_offset) =
        (ARGUMENTS_OFFSET + 8 * u32::from(*argument), ARGUMENTS_OFFSET + 8 * u32::from(*argument) + 4);
    let load_half = |offset, shift: u32| -> Vec<BpfInstruction> {
        let mask = (mask >> shift) as u32;
        let apply_mask = (mask != u32::MAX).then(|| instruction(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, mask));
        std::iter::once(load(offset)).chain(apply_mask).collect()
    };
    let (load_high, load_low) = (load_half(high_offset, 32), load_half(low_offset, 0));
    let (value_high, value_low) = ((value >> 32) as u32, *value as u32);
    let fail = jump_always(0);
    // The number of instructions that compare the lower half.
    let low_half_length = load_low.len() as u8 + 2;
    let (equal, greater, greater_or_equal) = (libc::BPF_JEQ, libc::BPF_JGT, libc::BPF_JGE);
    let (compare_high, compare_low) = match comparison {
        Comparison::Equal => (vec![jump(equal, value_high, 1, 0), fail], vec![jump(equal, value_low, 1, 0), fail]),
        Comparison::NotEqual => {
            (vec![jump(equal, value_high, 0, low_half_length)], vec![jump(equal, value_low, 0, 1), fail])
        }
        Comparison::Greater | Comparison::GreaterOrEqual => {
            let code = if *comparison == Comparison::Greater { greater } else { greater_or_equal };
            let compare_high =
                vec![jump(greater, value_high, low_half_length + 2, 0), jump(equal, value_high, 1, 0), fail];
            (compare_high, vec![jump(code, value_low, 1, 0), fail])
        }
        Comparison::Less | Comparison::LessOrEqual => {
            let code = if *comparison == Comparison::LessOrEqual { greater } else { greater_or_equal };
            let compare_high = vec![jump(greater, value_high, 0, 1), fail, jump(equal, value_high, 0, low_half_length)];
            (compare_high, vec![jump(code, value_low, 0, 1), fail])
        }
    };
    [load_high, compare_high, load_low, compare_low].concat()
}

/// Groups consecutive system call numbers that have the same action.
fn ranges(actions: &BTreeMap<u32, u32>) -> Vec<(u32, u32, u32)> {
    let mut ranges: Vec<(u32, u32, u32)> = Vec::new();
    for (number, action) in actions {
        match ranges.last_mut() {
            Some((_, last, range_action)) if *last + 1 == *number && range_action == action => *last = *number,
            _ => ranges.push((*number, *number, *action)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seccomp::interpret;

    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

    #[test]
    fn comparisons_use_all_64_bits() {
        let values = [0, 5, 6, 7, 0x1_0000_0005, 0x1_0000_0006, 0x1_0000_0007, 0x2_0000_0000, u64::MAX];
        type Predicate = fn(&u64, &u64) -> bool;
        let comparisons: [(Comparison, Predicate); 6] = [
            (Comparison::Equal, |a, b| a == b),
            (Comparison::NotEqual, |a, b| a != b),
            (Comparison::Less, |a, b| a < b),
            (Comparison::LessOrEqual, |a, b| a <= b),
            (Comparison::GreaterOrEqual, |a, b| a >= b),
            (Comparison::Greater, |a, b| a > b),
        ];
        for (comparison, holds) in comparisons {
            for value in values {
                let condition = Condition { argument: 2, comparison, mask: u64::MAX, value };
                let first_argument_condition =
                    Condition { argument: 0, comparison: Comparison::Equal, mask: 0xf0, value: 0x10 };
                let rule = |conditions, action| Rule { number: 9, conditions, action };
                let rules = vec![
                    rule(vec![first_argument_condition, condition], ALLOW),
                    rule(vec![condition], libc::SECCOMP_RET_LOG),
                ];
                let program = Filter { default: RETURN_EPERM, rules }.compile().unwrap();
                for argument in values {
                    let action = |first| interpret(&program, 9, [first, 0, argument, 0, 0, 0]);
                    let expected =
                        if holds(&argument, &value) { [ALLOW, libc::SECCOMP_RET_LOG] } else { [RETURN_EPERM; 2] };
                    assert_eq!([action(0x1f), action(0x2f)], expected, "{argument:x} {comparison:?} {value:x}");
                }
            }
        }
    }

    #[test]
    fn unlisted_calls_get_the_default_action_and_newer_ones_enosys() {
        let rule = |number, action| Rule { number, conditions: Vec::new(), action };
        let rules =
            vec![rule(1, ALLOW), rule(2, ALLOW), rule(3, RETURN_ENOSYS), rule(7, ALLOW), rule(7, RETURN_ENOSYS)];
        let action = |default| {
            let program = Filter { default, rules: rules.clone() }.compile().unwrap();
            [0, 1, 2, 3, 4, 7, 8, X32_SYSCALL_BIT + 1].map(|number| interpret(&program, number, [0; 6]))
        };
        assert_eq!(
            action(RETURN_EPERM),
            [RETURN_EPERM, ALLOW, ALLOW, RETURN_ENOSYS, RETURN_EPERM, ALLOW, RETURN_ENOSYS, RETURN_ENOSYS]
        );
        assert_eq!(action(ALLOW), [ALLOW, ALLOW, ALLOW, RETURN_ENOSYS, ALLOW, ALLOW, ALLOW, RETURN_ENOSYS]);
    }
}
