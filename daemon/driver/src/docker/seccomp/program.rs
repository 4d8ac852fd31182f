//! Compiles seccomp rules to classic BPF. Calls with argument conditions are tested first; the others are grouped into
//! ranges of consecutive numbers with the same action.

use std::collections::BTreeMap;

use nomadd_supervisor::container::Instruction;

/// Offsets in the kernel's struct seccomp_data.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const ARGUMENTS: u32 = 16;
/// The kernel's limit, `BPF_MAXINSNS`.
const MAX_INSTRUCTIONS: usize = 4096;

#[cfg(target_arch = "x86_64")]
const NATIVE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const NATIVE: u32 = 0xc000_00b7;
/// Numbers from this one on belong to the x32 ABI of x86-64.
const X32_SYSCALL_BIT: u32 = 0x4000_0000;

const UNKNOWN: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;
const FORBIDDEN: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;

/// How an argument is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Is,
    Not,
    Below,
    AtMost,
    AtLeast,
    Above,
}

/// A condition on one argument of a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    /// The argument's index, from 0 to 5.
    pub argument: u8,
    pub comparison: Comparison,
    /// The bits that are compared.
    pub mask: u64,
    pub value: u64,
}

/// The action for a system call if all conditions hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The system call number.
    pub number: u32,
    pub conditions: Vec<Condition>,
    /// The `SECCOMP_RET_*` value to return.
    pub result: u32,
}

/// All rules of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The action if no rule matches.
    pub default: u32,
    pub rules: Vec<Rule>,
}

fn step(code: u32, value: u32) -> Instruction {
    Instruction { code: code as u16, yes: 0, no: 0, value }
}

fn load(offset: u32) -> Instruction {
    step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset)
}

fn ret(value: u32) -> Instruction {
    step(libc::BPF_RET | libc::BPF_K, value)
}

fn jump_always(steps: usize) -> Instruction {
    step(libc::BPF_JMP | libc::BPF_JA, steps as u32)
}

fn jump(code: u32, value: u32, yes: u8, no: u8) -> Instruction {
    Instruction { yes, no, ..step(libc::BPF_JMP | code | libc::BPF_K, value) }
}

impl Filter {
    /// Compiles the filter, or returns the reason if it exceeds the kernel's limit.
    pub fn program(&self) -> Result<Vec<Instruction>, String> {
        let Self { default, rules } = self;
        // As in libseccomp, the first unconditional rule for a call overrides all its other rules.
        let mut unconditional: BTreeMap<u32, u32> = BTreeMap::new();
        for rule in rules.iter().filter(|rule| rule.conditions.is_empty()) {
            unconditional.entry(rule.number).or_insert(rule.result);
        }
        let mut with_conditions: BTreeMap<u32, Vec<&Rule>> = BTreeMap::new();
        for rule in rules.iter().filter(|rule| !unconditional.contains_key(&rule.number)) {
            with_conditions.entry(rule.number).or_default().push(rule);
        }
        let mut program = vec![
            load(ARCHITECTURE),
            jump(libc::BPF_JEQ, NATIVE, 1, 0),
            // Other architectures use different system call numbers.
            ret(UNKNOWN),
            load(NUMBER),
            jump(libc::BPF_JGE, X32_SYSCALL_BIT, 0, 1),
            ret(UNKNOWN),
        ];
        for (number, rules) in &with_conditions {
            let mut block = Vec::new();
            for Rule { conditions, result, .. } in rules {
                block.extend(conditions_of(conditions));
                block.push(ret(*result));
            }
            block.push(ret(*default));
            program.extend([jump(libc::BPF_JEQ, *number, 1, 0), jump_always(block.len())]);
            program.extend(block);
        }
        for (first, last, result) in ranges(&unconditional) {
            program.extend([jump(libc::BPF_JGE, first, 0, 2), jump(libc::BPF_JGT, last, 1, 0), ret(result)]);
        }
        if *default == FORBIDDEN {
            // Calls newer than the profile fail with `ENOSYS`, so that programs fall back to older ones.
            let newest = rules.iter().map(|rule| rule.number).max().unwrap_or(0);
            program.extend([jump(libc::BPF_JGT, newest, 0, 1), ret(UNKNOWN)]);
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
fn conditions_of(conditions: &[Condition]) -> Vec<Instruction> {
    let blocks: Vec<_> = conditions.iter().map(condition).collect();
    let mut left: usize = blocks.iter().map(Vec::len).sum();
    let mut steps = Vec::with_capacity(left);
    for mut block in blocks {
        for step in &mut block {
            left -= 1;
            if u32::from(step.code) == libc::BPF_JMP | libc::BPF_JA {
                step.value = left as u32 + 1;
            }
        }
        steps.extend(block);
    }
    steps
}

/// Compiles one condition. It falls through if it holds, and otherwise reaches a `jump_always` whose target the caller
/// sets. Classic BPF has 32-bit registers, so the upper half of the argument is compared first.
fn condition(condition: &Condition) -> Vec<Instruction> {
    let Condition { argument, comparison, mask, value } = condition;
    let (low, high) = (ARGUMENTS + 8 * u32::from(*argument), ARGUMENTS + 8 * u32::from(*argument) + 4);
    let half = |offset, shift: u32| -> Vec<Instruction> {
        let mask = (mask >> shift) as u32;
        let apply_mask = (mask != u32::MAX).then(|| step(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, mask));
        std::iter::once(load(offset)).chain(apply_mask).collect()
    };
    let (upper, lower) = (half(high, 32), half(low, 0));
    let (value_high, value_low) = ((value >> 32) as u32, *value as u32);
    let no = jump_always(0);
    // The number of instructions that compare the lower half.
    let rest = lower.len() as u8 + 2;
    let (equal, greater, greater_or_equal) = (libc::BPF_JEQ, libc::BPF_JGT, libc::BPF_JGE);
    let (first, last) = match comparison {
        Comparison::Is => (vec![jump(equal, value_high, 1, 0), no], vec![jump(equal, value_low, 1, 0), no]),
        Comparison::Not => (vec![jump(equal, value_high, 0, rest)], vec![jump(equal, value_low, 0, 1), no]),
        Comparison::Above | Comparison::AtLeast => {
            let code = if *comparison == Comparison::Above { greater } else { greater_or_equal };
            let first = vec![jump(greater, value_high, rest + 2, 0), jump(equal, value_high, 1, 0), no];
            (first, vec![jump(code, value_low, 1, 0), no])
        }
        Comparison::Below | Comparison::AtMost => {
            let code = if *comparison == Comparison::AtMost { greater } else { greater_or_equal };
            let first = vec![jump(greater, value_high, 0, 1), no, jump(equal, value_high, 0, rest)];
            (first, vec![jump(code, value_low, 0, 1), no])
        }
    };
    [upper, first, lower, last].concat()
}

/// Groups consecutive system call numbers that have the same action.
fn ranges(actions: &BTreeMap<u32, u32>) -> Vec<(u32, u32, u32)> {
    let mut ranges: Vec<(u32, u32, u32)> = Vec::new();
    for (number, result) in actions {
        match ranges.last_mut() {
            Some((_, last, same)) if *last + 1 == *number && same == result => *last = *number,
            _ => ranges.push((*number, *number, *result)),
        }
    }
    ranges
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// Interprets the program for one system call, as the kernel would.
    pub fn run(program: &[Instruction], number: u32, arguments: [u64; 6]) -> u32 {
        let data = |offset: u32| match offset {
            NUMBER => number,
            ARCHITECTURE => NATIVE,
            offset => {
                let argument = arguments[(offset - ARGUMENTS) as usize / 8];
                (if offset % 8 == 0 { argument } else { argument >> 32 }) as u32
            }
        };
        let (mut counter, mut accumulator) = (0_usize, 0_u32);
        loop {
            let Instruction { code, yes, no, value } = program[counter];
            counter += 1;
            let is_taken = match u32::from(code) {
                code if code & 0x07 == libc::BPF_RET => return value,
                code if code & 0x07 == libc::BPF_LD => {
                    accumulator = data(value);
                    continue;
                }
                code if code & 0x07 == libc::BPF_ALU => {
                    accumulator &= value;
                    continue;
                }
                code => match code & 0xf0 {
                    libc::BPF_JA => {
                        counter += value as usize;
                        continue;
                    }
                    libc::BPF_JEQ => accumulator == value,
                    libc::BPF_JGE => accumulator >= value,
                    libc::BPF_JGT => accumulator > value,
                    other => panic!("jump {other}"),
                },
            };
            counter += usize::from(if is_taken { yes } else { no });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::run;
    use super::*;

    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

    #[test]
    fn every_comparison_sees_all_64_bits() {
        let values = [0, 5, 6, 7, 0x1_0000_0005, 0x1_0000_0006, 0x1_0000_0007, 0x2_0000_0000, u64::MAX];
        type Holds = fn(&u64, &u64) -> bool;
        let all: [(Comparison, Holds); 6] = [
            (Comparison::Is, |a, b| a == b),
            (Comparison::Not, |a, b| a != b),
            (Comparison::Below, |a, b| a < b),
            (Comparison::AtMost, |a, b| a <= b),
            (Comparison::AtLeast, |a, b| a >= b),
            (Comparison::Above, |a, b| a > b),
        ];
        for (comparison, holds) in all {
            for value in values {
                let condition = Condition { argument: 2, comparison, mask: u64::MAX, value };
                let always = Condition { argument: 0, comparison: Comparison::Is, mask: 0xf0, value: 0x10 };
                let rule = |conditions, result| Rule { number: 9, conditions, result };
                let rules = vec![rule(vec![always, condition], ALLOW), rule(vec![condition], libc::SECCOMP_RET_LOG)];
                let program = Filter { default: FORBIDDEN, rules }.program().unwrap();
                for given in values {
                    let ask = |first| run(&program, 9, [first, 0, given, 0, 0, 0]);
                    let expected = if holds(&given, &value) { [ALLOW, libc::SECCOMP_RET_LOG] } else { [FORBIDDEN; 2] };
                    assert_eq!([ask(0x1f), ask(0x2f)], expected, "{given:x} {comparison:?} {value:x}");
                }
            }
        }
    }

    #[test]
    fn calls_without_a_rule_get_the_default_and_newer_ones_are_unknown() {
        let rule = |number, result| Rule { number, conditions: Vec::new(), result };
        let rules = vec![rule(1, ALLOW), rule(2, ALLOW), rule(3, UNKNOWN), rule(7, ALLOW), rule(7, UNKNOWN)];
        let ask = |default| {
            let program = Filter { default, rules: rules.clone() }.program().unwrap();
            [0, 1, 2, 3, 4, 7, 8, X32_SYSCALL_BIT + 1].map(|number| run(&program, number, [0; 6]))
        };
        assert_eq!(ask(FORBIDDEN), [FORBIDDEN, ALLOW, ALLOW, UNKNOWN, FORBIDDEN, ALLOW, UNKNOWN, UNKNOWN]);
        assert_eq!(ask(ALLOW), [ALLOW, ALLOW, ALLOW, UNKNOWN, ALLOW, ALLOW, ALLOW, UNKNOWN]);
    }
}
