//! Renders a remedy as a list of steps, with a button that copies each command.

use askama::Template;
use askama::filters::HtmlSafe;
use tidewire_shared::errors::remedy::{Remedy, RemedyStep};

use crate::format::FormatText;

/// Lets templates render the remedy of a domain type and of a protobuf message alike.
pub(crate) trait RenderRemedy {
    fn fix(&self) -> Steps;
}

impl RenderRemedy for Remedy {
    fn fix(&self) -> Steps {
        Steps { steps: self.steps() }
    }
}

impl RenderRemedy for String {
    fn fix(&self) -> Steps {
        Remedy::from_text(self).fix()
    }
}

/// The steps of a remedy as HTML. Renders nothing if there are no steps.
#[derive(Template)]
#[template(path = "remedy.html")]
pub(crate) struct Steps {
    steps: Vec<RemedyStep>,
}

// The template has escaped its own contents.
impl HtmlSafe for Steps {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_button_has_one_command_and_names_stay_text() {
        let remedy = Remedy::from("grant <b> `tidewire x`\n     DROP TABLE t;")
            .commands(["GRANT a TO b;", "GRANT \"<i>\" TO b;"])
            .then("wait");
        let html = remedy.text().to_owned().fix().to_string();
        let commands = html.split("<code data-text>").skip(1);
        let commands: Vec<_> = commands.filter_map(|it| it.split('<').next()).collect();
        assert_eq!(commands, ["GRANT a TO b;", "GRANT &#34;&#60;i&#62;&#34; TO b;"]);
        assert_eq!(html.matches(">Copy</button>").count(), 2);
        assert_eq!(html.matches("<li>").count(), 2);
        assert!(!html.contains("<b>"), "{html}");
        assert_eq!(Remedy::default().fix().to_string(), "");
    }
}
