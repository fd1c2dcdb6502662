//! Reads the attributes of the cluster tests, which say in which runs each test takes part.

#[cfg(test)]
mod page;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use syn::{Attribute, Expr, ExprLit, Item, Lit, LitStr, Meta};

use super::level::Level;
use super::reason::Reason;

const ROOT_MODULE: &str = "cluster-tests/tests/main/main.rs";

/// A cluster test whose attribute states a guarantee.
#[derive(Debug)]
struct GuaranteeTest {
    /// The test's path, as libtest prints it.
    name: String,
    guarantees: Vec<String>,
    is_main_path: bool,
    /// The default, unless the test has an `#[ignore]`.
    reason: Reason,
}

/// The tests of all guarantees, in the order of the source.
#[derive(Debug, Default)]
pub(super) struct Guarantees(Vec<GuaranteeTest>);

impl Guarantees {
    pub(super) fn read(root: &Path) -> Result<Self> {
        let file = root.join(ROOT_MODULE);
        let mut guarantees = Self::default();
        guarantees.read_module(&file, file.parent().context(ROOT_MODULE)?, "")?;
        Ok(guarantees)
    }

    /// Adds the tests of a module and of its submodules, whose files are in `folder`.
    fn read_module(&mut self, file: &Path, folder: &Path, prefix: &str) -> Result<()> {
        let context = || format!("read the tests of {}", file.display());
        let text = fs::read_to_string(file).with_context(context)?;
        for item in syn::parse_file(&text).with_context(context)?.items {
            match item {
                Item::Fn(function) => {
                    let name = format!("{prefix}{}", function.sig.ident);
                    self.0.extend(GuaranteeTest::parse(&name, &function.attrs).context(name)?);
                }
                Item::Mod(module) => {
                    let name = module.ident.to_string();
                    ensure!(module.content.is_none(), "{prefix}{name}: move the module to a file");
                    let file = folder.join(format!("{name}.rs"));
                    self.read_module(&file, &folder.join(&name), &format!("{prefix}{name}::"))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails if the compiled tests differ from what was read, as `#[cfg]` could make them.
    pub(super) fn check(&self, compiled: &BTreeMap<String, Reason>) -> Result<()> {
        ensure!(self.0.iter().any(|test| test.is_main_path), "no cluster test is a main path");
        for GuaranteeTest { name, reason, .. } in &self.0 {
            ensure!(
                compiled.get(name).is_some_and(|compiled| compiled.level == reason.level),
                "{name} states a guarantee, so do not compile or ignore it under a condition"
            );
        }
        Ok(())
    }

    pub(super) fn level_of(&self, name: &str) -> Level {
        self.0
            .iter()
            .find(|test| test.name == name)
            .map_or(Level::FurtherCase, GuaranteeTest::level)
    }
}

impl GuaranteeTest {
    /// Returns `None` for a function that is no test, or whose `#[test]` has no arguments.
    fn parse(name: &str, attributes: &[Attribute]) -> Result<Option<Self>> {
        let attribute = attributes.iter().find(|attribute| attribute.path().is_ident("test"));
        let Some(Attribute { meta: Meta::List(arguments), .. }) = attribute else {
            return Ok(None);
        };

        let mut test = Self {
            name: name.to_owned(),
            guarantees: Vec::new(),
            is_main_path: false,
            reason: ignore_reason(attributes)?,
        };
        arguments.parse_nested_meta(|argument| {
            if argument.path.is_ident("main_path") {
                test.is_main_path = true;
            } else if argument.path.is_ident("guarantee") {
                test.guarantees.push(argument.value()?.parse::<LitStr>()?.value());
            } else {
                return Err(argument.error("#[test] takes only `main_path` and `guarantee`"));
            }
            Ok(())
        })?;
        ensure!(!test.guarantees.is_empty(), "add `guarantee = \"…\"` to its #[test]");
        ensure!(
            test.reason.level <= test.level()
                || (!test.rare_needs().is_empty() && !test.is_main_path),
            "its #[ignore] keeps it out of CI; remove that, or the arguments of its #[test]"
        );
        Ok(Some(test))
    }

    /// Returns what the test needs and CI lacks.
    fn rare_needs(&self) -> Vec<&'static str> {
        self.reason.needs.iter().filter(|need| !need.is_default).map(|need| need.name).collect()
    }

    fn level(&self) -> Level {
        if self.is_main_path { Level::MainPath } else { Level::Guarantee }
    }
}

fn ignore_reason(attributes: &[Attribute]) -> Result<Reason> {
    let Some(ignore) = attributes.iter().find(|attribute| attribute.path().is_ident("ignore"))
    else {
        return Ok(Reason::default());
    };
    match &ignore.meta.require_name_value()?.value {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Reason::parse(&text.value()),
        _ => bail!("the reason of #[ignore] must be a string"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(module: &str) -> Result<Guarantees> {
        let root = tempfile::tempdir().unwrap();
        let main = root.path().join(ROOT_MODULE);
        fs::create_dir_all(main.parent().unwrap()).unwrap();
        fs::write(&main, "mod cdc;").unwrap();
        fs::write(main.with_file_name("cdc.rs"), module).unwrap();
        Guarantees::read(root.path())
    }

    const TESTS: &str = r#"
        #[test(main_path, guarantee = "A", guarantee = "Also A")] fn a() {}
        #[test(guarantee = "B")] fn b() {}
        #[test] fn c() {}"#;

    #[test]
    fn attribute_decides_the_level_of_a_test() {
        let guarantees = read(TESTS).unwrap();
        assert_eq!(
            ["cdc::a", "cdc::b", "cdc::c"].map(|test| guarantees.level_of(test)),
            [Level::MainPath, Level::Guarantee, Level::FurtherCase]
        );
    }

    #[test]
    fn attribute_that_would_be_misread_is_refused() {
        for module in [
            "#[test(main_path)] fn a() {}",
            r#"#[test(mainpath, guarantee = "A")] fn a() {}"#,
            "#[test(guarantee)] fn a() {}",
            r#"mod inner { #[test(guarantee = "A")] fn a() {} }"#,
        ] {
            assert!(read(module).is_err(), "{module}");
        }
    }

    #[test]
    fn listed_test_cannot_leave_ci_unnoticed() {
        for (level, reason, is_accepted) in [
            ("main_path,", "needs a browser", true),
            ("main_path,", "needs root", false),
            ("", "needs root", true),
            ("", "long", false),
        ] {
            let test =
                format!(r#"#[test({level} guarantee = "A")] #[ignore = "{reason}"] fn a() {{}}"#);
            assert_eq!(read(&test).is_ok(), is_accepted, "{test}");
        }

        let guarantees = read(TESTS).unwrap();
        let mut compiled = BTreeMap::from([("cdc::a".to_owned(), Reason::default())]);
        assert!(guarantees.check(&compiled).is_err(), "not compiled");
        compiled.insert("cdc::b".into(), Reason::parse("long").unwrap());
        assert!(guarantees.check(&compiled).is_err(), "ignored under a condition");
        compiled.insert("cdc::b".into(), Reason::default());
        assert!(guarantees.check(&compiled).is_ok());
    }
}
