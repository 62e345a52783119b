//! `moso share rule`, `restrict` and `open`: which share a task gets, and who may use one.

use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::text;
use crate::shares::rules::{change, conditions, read, rule};
use anyhow::{Result, bail};
use clap::Subcommand;
use moso_client::Client;
use moso_proto::object::share_rules::{ShareRule, ShareRules, TEST};
use moso_proto::object::{Share, kind};

#[derive(Debug, Subcommand)]
pub enum Rule {
    /// Assign a share to new tasks that match all the patterns and do not specify a share. The first matching rule
    /// applies.
    Add {
        share: String,
        /// Conditions on owner, group, label, name, campaign or processing_type, with patterns such as 'mc23*,!mc23x'.
        #[arg(required = true, value_parser = input::assignment, value_name = "KEY=PATTERNS")]
        patterns: Vec<(String, String)>,
        /// Position of the rule, starting at 1. Default: last.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
        at: Option<u32>,
    },
    /// Remove the rule with this number.
    Remove { number: usize },
    /// List the rules in their order.
    List,
}

impl Rule {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let rules = match self {
            Rule::List => read(client).await?,
            Rule::Add { share, patterns, at } => {
                let rule = rule(&share, &patterns)?;
                client.require_object::<Share>(kind::SHARE, &share).await?;
                let add = |rules: &mut ShareRules| {
                    rules.rows.retain(|other| *other != rule);
                    let at = at.map_or(usize::MAX, |at| at as usize - 1).min(rules.rows.len());
                    rules.rows.insert(at, rule.clone());
                    Ok(())
                };
                change(client, add).await?
            }
            Rule::Remove { number } => {
                let remove = |rules: &mut ShareRules| {
                    if !(1..=rules.rows.len()).contains(&number) {
                        bail!(
                            "there is no rule {number}: `moso share rule list` shows {}",
                            text::counted(rules.rows.len(), "rule")
                        );
                    }
                    rules.rows.remove(number - 1);
                    Ok(())
                };
                change(client, remove).await?
            }
        };
        out.show(&rules.rows, |rows| if rows.is_empty() { "there are no rules".to_owned() } else { render(rows) })
    }
}

pub fn render(rows: &[ShareRule]) -> String {
    let mut table = Table::new(["RULE", "SHARE", "TAKES TASKS WITH"]);
    rows.iter().zip(1..).for_each(|(row, number): (_, u32)| table.row([&number, &row.share, &conditions(row)]));
    table.render()
}

pub async fn restrict(client: &Client, share: &str, is_restricted: bool) -> Result<()> {
    if is_restricted {
        client.require_object::<Share>(kind::SHARE, share).await?;
    }
    let set = |rules: &mut ShareRules| {
        rules.restricted.retain(|other| other != share);
        match rules.restriction(share) {
            _ if is_restricted => rules.restricted.push(share.to_owned()),
            Some(TEST) => {
                bail!("{TEST} is always restricted; to give everyone access, run `moso user set '*' shares={share}`")
            }
            Some(whole) => bail!(
                "{share} belongs to the restricted share {whole}: remove the restriction from \
             {whole} instead"
            ),
            None => {}
        }
        Ok(())
    };
    change(client, set).await.map(drop)
}
