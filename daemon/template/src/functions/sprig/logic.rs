//! The default, condition and reflection functions of sprig, a Go template library.

use crate::error::{CallError, CallResult};
use crate::functions::{Call, Function, arity_range, fixed_arity, variadic};
use crate::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    arity_range("sprig_default", 1, 2, |c| Ok(c.value(usize::from(c.value(1).is_truthy())).clone())),
    fixed_arity("sprig_empty", 1, |c| Ok((!c.value(0).is_truthy()).into())),
    variadic("sprig_coalesce", 0, |c| {
        Ok(c.arguments.iter().find(|value| value.is_truthy()).map_or(Value::Nil, Into::into))
    }),
    variadic("sprig_all", 0, |c| Ok(c.arguments.iter().all(Value::is_truthy).into())),
    variadic("sprig_any", 0, |c| Ok(c.arguments.iter().any(Value::is_truthy).into())),
    fixed_arity("sprig_ternary", 3, |c| match c.value(2) {
        Value::Bool(condition) => Ok(c.value(usize::from(!condition)).clone()),
        _ => Err(c.wrong_type(2, "bool")),
    }),
    fixed_arity("sprig_fail", 1, |c| Err(CallError::new(c.str(0)?))),
    fixed_arity("sprig_typeOf", 1, |c| Ok(c.value(0).type_name().into())),
    fixed_arity("sprig_typeIs", 2, type_is),
    fixed_arity("sprig_typeIsLike", 2, type_is),
    fixed_arity("sprig_kindOf", 1, |c| Ok(c.value(0).kind().into())),
    fixed_arity("sprig_kindIs", 2, |c| Ok((c.str(0)? == c.value(1).kind()).into())),
    fixed_arity("sprig_deepEqual", 2, |c| Ok((c.value(0) == c.value(1)).into())),
];

fn type_is(call: &Call<'_>) -> CallResult {
    Ok((call.str(0)? == call.value(1).type_name()).into())
}
