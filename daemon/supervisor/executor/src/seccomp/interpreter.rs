//! An interpreter for the classic BPF instructions that the seccomp compiler emits, so that tests can check a filter
//! without installing it.

use super::{ARCHITECTURE_OFFSET, ARGUMENTS_OFFSET, NATIVE_ARCHITECTURE, SYSCALL_NUMBER_OFFSET};
use crate::container::BpfInstruction;

/// Returns the `SECCOMP_RET_*` action of a compiled filter for one native system call.
pub fn interpret(program: &[BpfInstruction], number: u32, arguments: [u64; 6]) -> u32 {
    interpret_for_architecture(program, NATIVE_ARCHITECTURE, number, arguments)
}

/// Like [`interpret`], for a call with the given `AUDIT_ARCH_*` value.
pub(super) fn interpret_for_architecture(
    program: &[BpfInstruction],
    architecture: u32,
    number: u32,
    arguments: [u64; 6],
) -> u32 {
    let load = |offset: u32| match offset {
        SYSCALL_NUMBER_OFFSET => number,
        ARCHITECTURE_OFFSET => architecture,
        offset => {
            let argument = arguments[(offset - ARGUMENTS_OFFSET) as usize / 8];
            (if offset % 8 == 0 { argument } else { argument >> 32 }) as u32
        }
    };
    let (mut program_counter, mut accumulator) = (0_usize, 0_u32);
    while let Some(&BpfInstruction { code, jump_true, jump_false, value }) = program.get(program_counter) {
        program_counter += 1;
        let branch = |is_taken: bool| usize::from(if is_taken { jump_true } else { jump_false });
        let (class, operation) = (u32::from(code) & 0x07, u32::from(code) & 0xf0);
        match (class, operation) {
            (libc::BPF_RET, _) => return value,
            (libc::BPF_LD, _) => accumulator = load(value),
            (libc::BPF_ALU, libc::BPF_AND) => accumulator &= value,
            (libc::BPF_JMP, libc::BPF_JA) => program_counter += value as usize,
            (libc::BPF_JMP, libc::BPF_JEQ) => program_counter += branch(accumulator == value),
            (libc::BPF_JMP, libc::BPF_JGE) => program_counter += branch(accumulator >= value),
            (libc::BPF_JMP, libc::BPF_JGT) => program_counter += branch(accumulator > value),
            _ => break,
        }
    }
    libc::SECCOMP_RET_KILL_PROCESS
}
