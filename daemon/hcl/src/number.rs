//! Exact rational numbers for job files, so that 0.1 + 0.2 is 0.3 and 9007199254740993 is not rounded.
//!
//! An operation fails if its result would need more than `MAX_BITS` bits.

use std::cmp::Ordering;
use std::fmt;

use num_bigint::BigInt;
use num_rational::BigRational;
use num_traits::{One as _, Pow as _, Signed as _, ToPrimitive as _, Zero as _};

/// The maximum combined size of numerator and denominator. Every 64-bit float fits, and operations stay fast.
const MAX_BITS: u64 = 2_048;
/// The maximum number of digits in a literal, and of zeros that its exponent adds.
const MAX_LITERAL_BYTES: usize = 600;
/// The digits printed of a non-terminating decimal, equivalent to 512 bits of precision.
const SIGNIFICANT_DIGITS: i64 = 154;

/// An exact number.
#[derive(Clone, Debug)]
pub struct Number(BigRational);

impl Number {
    pub fn zero() -> Self {
        Self(BigRational::zero())
    }

    /// Reads decimal text such as `12`, `-0.5` or `1.5e3`.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > 2 * MAX_LITERAL_BYTES {
            return None;
        }
        let (mantissa, exponent) = match text.find(['e', 'E']) {
            Some(index) => (&text[..index], text[index + 1..].parse::<i32>().ok()?),
            None => (text, 0),
        };
        let (negative, digits) = match mantissa.as_bytes().first()? {
            b'-' => (true, &mantissa[1..]),
            b'+' => (false, &mantissa[1..]),
            _ => (false, mantissa),
        };
        let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if integer.len() + fraction.len() == 0
            || !is_digits(integer)
            || !is_digits(fraction)
            || digits.len() > MAX_LITERAL_BYTES
        {
            return None;
        }
        let mut digits = BigInt::parse_bytes(format!("{integer}{fraction}").as_bytes(), 10)?;
        if negative {
            digits = -digits;
        }
        let scale = i64::from(exponent) - fraction.len() as i64;
        if scale.unsigned_abs() > MAX_LITERAL_BYTES as u64 {
            return None;
        }
        let power = BigInt::from(10).pow(scale.unsigned_abs() as u32);
        let number = if scale < 0 { BigRational::new(digits, power) } else { BigRational::from(digits * power) };
        Self(number).within_size_limit()
    }

    /// Converts via the shortest decimal that round-trips. Returns `None` for infinities and NaN.
    pub fn from_f64(float: f64) -> Option<Self> {
        if float.is_finite() { Self::parse(&format!("{float:e}")) } else { None }
    }

    pub fn to_f64(&self) -> f64 {
        self.0.to_f64().unwrap_or(f64::NAN)
    }

    pub fn to_i64(&self) -> Option<i64> {
        if self.is_integer() { self.0.numer().to_i64() } else { None }
    }

    pub fn to_integer(&self) -> Option<&BigInt> {
        if self.is_integer() { Some(self.0.numer()) } else { None }
    }

    pub fn is_integer(&self) -> bool {
        self.0.denom().is_one()
    }

    pub fn is_zero(&self) -> bool {
        self.0.is_zero()
    }

    pub fn is_negative(&self) -> bool {
        self.0.is_negative()
    }

    pub fn abs(&self) -> Self {
        Self(self.0.abs())
    }

    pub fn floor(&self) -> Self {
        Self(self.0.floor())
    }

    pub fn ceil(&self) -> Self {
        Self(self.0.ceil())
    }

    pub fn trunc(&self) -> Self {
        Self(self.0.trunc())
    }

    pub fn negate(&self) -> Self {
        Self(-&self.0)
    }

    pub fn add(&self, other: &Self) -> Option<Self> {
        Self(&self.0 + &other.0).within_size_limit()
    }

    pub fn subtract(&self, other: &Self) -> Option<Self> {
        Self(&self.0 - &other.0).within_size_limit()
    }

    pub fn multiply(&self, other: &Self) -> Option<Self> {
        Self(&self.0 * &other.0).within_size_limit()
    }

    /// None for a division by zero.
    pub fn divide(&self, other: &Self) -> Option<Self> {
        if other.is_zero() { None } else { Self(&self.0 / &other.0).within_size_limit() }
    }

    /// The remainder with the sign of the dividend; none for a division by zero.
    pub fn remainder(&self, other: &Self) -> Option<Self> {
        if other.is_zero() { None } else { Self(&self.0 % &other.0).within_size_limit() }
    }

    fn bits(&self) -> u64 {
        self.0.numer().bits() + self.0.denom().bits()
    }

    fn within_size_limit(self) -> Option<Self> {
        if self.bits() <= MAX_BITS { Some(self) } else { None }
    }

    /// The cost of arithmetic on this number, which counts as that many bytes against the limit on evaluating one job
    /// file. Reducing a fraction takes quadratic time.
    pub fn cost(&self) -> u64 {
        self.bits().pow(2) / 64
    }

    /// Decimal text with exactly `decimals` digits after the point, rounded half away from zero.
    pub fn to_fixed(&self, decimals: usize) -> String {
        let (numer, denom) = (self.0.numer().abs(), self.0.denom());
        let doubled = (numer * BigInt::from(10).pow(decimals as u32)) << 1_u32;
        let digits = ((doubled + denom) / (denom << 1_u32)).to_string();
        let sign = if self.0.is_negative() { "-" } else { "" };
        if decimals == 0 {
            return format!("{sign}{digits}");
        }
        let padded = format!("{digits:0>width$}", width = decimals + 1);
        let (integer, fraction) = padded.split_at(padded.len() - decimals);
        format!("{sign}{integer}.{fraction}")
    }
}

/// Compares by cross-multiplication. The library's comparison recurses once per continued-fraction term that two
/// numbers share, so a short input could overflow the stack.
impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.0.numer() * other.0.denom()).cmp(&(other.0.numer() * self.0.denom()))
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Number {}

impl From<i64> for Number {
    fn from(number: i64) -> Self {
        Self(BigRational::from(BigInt::from(number)))
    }
}

impl From<usize> for Number {
    fn from(number: usize) -> Self {
        Self(BigRational::from(BigInt::from(number)))
    }
}

impl From<BigInt> for Number {
    fn from(number: BigInt) -> Self {
        Self(BigRational::from(number))
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_integer() {
            return write!(f, "{}", self.0.numer());
        }
        // Enough decimals for `SIGNIFICANT_DIGITS` digits, whatever the magnitude (log10(2) is 0.30103).
        let magnitude = (self.0.numer().bits() as i64 - self.0.denom().bits() as i64) * 30_103 / 100_000;
        let decimals = (SIGNIFICANT_DIGITS - magnitude).clamp(1, 8_000) as usize;
        let text = self.to_fixed(decimals);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(text: &str) -> Number {
        Number::parse(text).unwrap()
    }

    #[test]
    fn decimals_round_trip_and_arithmetic_is_exact() {
        for text in ["0", "7", "-3", "0.5", "-1.25", "9007199254740993", "0.001"] {
            assert_eq!(number(text).to_string(), text);
        }
        assert_eq!(number("0.1").add(&number("0.2")).unwrap().to_string(), "0.3");
        assert_eq!(number("1.5e3").to_string(), "1500");
        assert_eq!(number("1").divide(&number("3")).unwrap().multiply(&number("3")).unwrap(), number("1"));
        assert_eq!(number("3.14159").to_fixed(2), "3.14");
        assert!(number("1").divide(&number("3")).unwrap().to_string().starts_with("0.33333333333333333333"));
        assert_eq!((number("-0.5").to_fixed(0), number("0.049").to_fixed(1)), ("-1".to_owned(), "0.0".to_owned()));
    }

    #[test]
    fn fractions_compare_by_value() {
        let ratio = |a: &str, b: &str| number(a).divide(&number(b)).unwrap();
        let ascending =
            [number("-2"), ratio("-1", "2"), ratio("1", "-3"), number("0"), ratio("1", "3"), ratio("2", "5")];
        assert!(ascending.is_sorted_by(|a, b| a < b));
        assert_eq!(ratio("2", "6"), ratio("1", "3"));
        assert!([f64::MAX, f64::MIN_POSITIVE, 5e-324].into_iter().all(|float| Number::from_f64(float).is_some()));
    }

    #[test]
    fn invalid_and_oversized_numbers_are_rejected() {
        for text in ["", "-", "1x", "0x10", "1e99999", "--1", "1.2.3", "NaN", "e5"] {
            assert!(Number::parse(text).is_none(), "{text}");
        }
        let mut large = Some(number("9999999999"));
        for _ in 0..40 {
            large = large.and_then(|large| large.multiply(&large));
        }
        assert!(large.is_none());
    }
}
