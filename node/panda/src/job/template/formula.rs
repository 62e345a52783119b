//! The arithmetic of `${NAME/M[FORMULA]}`: whole numbers, `#` for the placeholder's value, `+`, `-`, `*` and parentheses.

/// Maximum length of a formula, bytes. It bounds the recursion of the parser.
const BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq)]
pub enum Formula {
    Value,
    Constant(i64),
    Sum(Box<[Formula; 2]>),
    Product(Box<[Formula; 2]>),
}

impl Formula {
    pub fn parse(text: &str) -> Result<Formula, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("the formula has {} bytes, but at most {BYTES_MAX} are allowed", text.len()));
        }
        let mut parser = Parser { rest: text };
        let formula = parser.sum().filter(|_| parser.rest.trim().is_empty());
        formula.ok_or_else(|| "write the formula with whole numbers, #, +, -, * and matching parentheses".to_owned())
    }

    /// Returns `None` if the result does not fit into 64 bits.
    pub fn apply(&self, value: i64) -> Option<i64> {
        match self {
            Formula::Value => Some(value),
            Formula::Constant(number) => Some(*number),
            Formula::Sum(terms) => terms[0].apply(value)?.checked_add(terms[1].apply(value)?),
            Formula::Product(terms) => terms[0].apply(value)?.checked_mul(terms[1].apply(value)?),
        }
    }

    /// Whether different values are certain to give different results.
    pub fn is_injective(&self) -> bool {
        self.degree() == 1 && self.apply(0) != self.apply(1)
    }

    fn degree(&self) -> u32 {
        match self {
            Formula::Value => 1,
            Formula::Constant(_) => 0,
            Formula::Sum(terms) => terms[0].degree().max(terms[1].degree()),
            Formula::Product(terms) => terms[0].degree() + terms[1].degree(),
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    /// Consumes the symbol if it comes next.
    fn eat(&mut self, symbol: char) -> bool {
        self.rest = self.rest.trim_start();
        let Some(rest) = self.rest.strip_prefix(symbol) else { return false };
        self.rest = rest;
        true
    }

    fn sum(&mut self) -> Option<Formula> {
        let mut sum = self.product()?;
        // A minus is left for the next factor, as its sign.
        while self.eat('+') || self.rest.starts_with('-') {
            sum = Formula::Sum(Box::new([sum, self.product()?]));
        }
        Some(sum)
    }

    fn product(&mut self) -> Option<Formula> {
        let mut product = self.factor()?;
        while self.eat('*') {
            product = Formula::Product(Box::new([product, self.factor()?]));
        }
        Some(product)
    }

    fn factor(&mut self) -> Option<Formula> {
        if self.eat('#') {
            Some(Formula::Value)
        } else if self.eat('-') {
            Some(Formula::Product(Box::new([Formula::Constant(-1), self.factor()?])))
        } else if self.eat('(') {
            self.sum().filter(|_| self.eat(')'))
        } else {
            let (digits, rest) = self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());
            self.rest = rest;
            digits.parse().ok().map(Formula::Constant)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_follow_the_rules_of_arithmetic() {
        for (text, result, is_injective) in [
            ("(100*(#-1))+1", Some(201), true),
            (" 10 - # - 2 * 2 ", Some(3), true),
            ("2*-#", Some(-6), true),
            ("#-#", Some(0), false),
            ("#*(#-4)", Some(-3), false),
            ("#*9223372036854775807", None, true),
        ] {
            let formula = Formula::parse(text).unwrap();
            assert_eq!((formula.apply(3), formula.is_injective()), (result, is_injective), "{text}");
        }
        for text in ["", "#/2", "#**2", "(#", "#)", "1.5", "1#", "abs(#)", "é", &"(".repeat(100_000)] {
            assert!(Formula::parse(text).is_err(), "{text}");
        }
    }
}
