//! The default, condition and reflection functions of sprig, a Go template library.

use crate::error::{CallError, CallResult};
use crate::functions::{Call, Function, between, exact, variadic};
use crate::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    between("sprig_default", 1, 2, |c| Ok(c.value(usize::from(c.value(1).is_truthy())).clone())),
    exact("sprig_empty", 1, |c| Ok((!c.value(0).is_truthy()).into())),
    variadic("sprig_coalesce", 0, |c| {
        Ok(c.arguments.iter().find(|value| value.is_truthy()).map_or(Value::Nil, Into::into))
    }),
    variadic("sprig_all", 0, |c| Ok(c.arguments.iter().all(Value::is_truthy).into())),
    variadic("sprig_any", 0, |c| Ok(c.arguments.iter().any(Value::is_truthy).into())),
    exact("sprig_ternary", 3, |c| match c.value(2) {
        Value::Bool(condition) => Ok(c.value(usize::from(!condition)).clone()),
        _ => Err(c.wrong_type(2, "bool")),
    }),
    exact("sprig_fail", 1, |c| Err(CallError::new(c.str(0)?))),
    exact("sprig_typeOf", 1, |c| Ok(c.value(0).type_name().into())),
    exact("sprig_typeIs", 2, type_is),
    exact("sprig_typeIsLike", 2, type_is),
    exact("sprig_kindOf", 1, |c| Ok(c.value(0).kind().into())),
    exact("sprig_kindIs", 2, |c| Ok((c.str(0)? == c.value(1).kind()).into())),
    exact("sprig_deepEqual", 2, |c| Ok((c.value(0) == c.value(1)).into())),
];

fn type_is(call: &Call<'_>) -> CallResult {
    Ok((call.str(0)? == call.value(1).type_name()).into())
}
