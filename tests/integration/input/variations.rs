//! Random variations of valid input, as templates, shells and editors produce them. etcd rejects
//! some of them.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Encodes text as Windows PowerShell does.
pub fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{text}");
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// A flag, by the kind of its value.
pub enum Flag<'a> {
    Text(&'a str, &'a str),
    Boolean(&'a str, bool),
    Number(&'a str, u64),
}

pub struct Variations(StdRng);

impl Variations {
    pub fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.0).unwrap().clone()
    }

    pub fn sometimes(&mut self) -> bool {
        self.0.random_bool(0.25)
    }

    /// A URL for a member's option.
    pub fn url(&mut self, address: &str) -> String {
        let start = self.pick(&[
            "http://",
            "http://",
            "HTTP://",
            " http://",
            "http://a:b%21@",
        ]);
        let end = self.pick(&[
            "",
            " ",
            "\r",
            "#",
            "#x",
            "# this host",
            "# it's (node #1): a/b?",
            "#[é]%41",
            "?",
            "?a=b c#d",
        ]);
        format!("{start}{address}{end}")
    }

    /// A list of endpoints, of which at least one has this address.
    pub fn endpoints(&mut self, address: &str) -> String {
        let port = address.rsplit(':').next().unwrap();
        let url = self.url(address);
        let endpoint = self.pick(&[
            url,
            address.to_owned(),
            format!(":{port}"),
            format!("http://{address}/"),
            format!("http://{address}/v3#x"),
        ]);
        let list = self.pick(&[
            "{}",
            "{}",
            "{},",
            ",{}",
            "{},,{}",
            "{}, {}",
            "\"{}\"",
            "\"{}\",\"{}\"",
            "nonsense,{}",
        ]);
        list.replace("{}", &endpoint)
    }

    pub fn number(&mut self, number: u64) -> String {
        let digits: Vec<_> = number.to_string().chars().map(String::from).collect();
        self.pick(&[
            number.to_string(),
            digits.join("_"),
            format!("{number:#x}"),
            format!("0{number:o}"),
            format!("{number:#b}"),
        ])
    }

    /// A flag and its value, as one argument or two.
    pub fn flag(&mut self, flag: &Flag<'_>) -> Vec<String> {
        let (name, value) = match *flag {
            Flag::Text(name, value) => (name, value.to_owned()),
            Flag::Number(name, value) => (name, self.number(value)),
            Flag::Boolean(name, value) => {
                let spellings = if value {
                    ["", "=true", "=True", "=1", "=t"]
                } else {
                    ["=false", "=FALSE", "=False", "=0", "=F"]
                };
                return vec![format!("--{name}{}", self.pick(&spellings))];
            }
        };
        let separate = vec![format!("--{name}"), value.clone()];
        self.pick(&[separate, vec![format!("--{name}={value}")]])
    }

    /// Puts the flags between the words, which are subcommands and arguments, and repeats some.
    pub fn command_line(&mut self, words: &[&str], flags: &[Flag<'_>]) -> Vec<String> {
        let mut groups: Vec<_> = words.iter().map(|word| vec![(*word).to_owned()]).collect();
        for flag in flags {
            for _ in 0..=usize::from(self.sometimes()) {
                let position = self.0.random_range(0..=groups.len());
                groups.insert(position, self.flag(flag));
            }
        }
        if self.sometimes() {
            groups.push(vec!["--".to_owned()]);
        }
        groups.concat()
    }

    /// A PEM file with the same blocks.
    pub fn pem(&mut self, text: &str) -> String {
        let (begin, rest) = text.split_once('\n').unwrap();
        let (body, end) = rest.trim_end().rsplit_once('\n').unwrap();
        let body = self.pick(&[
            body.to_owned(),
            body.replace('\n', ""),
            body.replace('\n', "\n  "),
            body.replace('\n', "\n\n"),
            format!("Comment: renewed\n\n{body}"),
        ]);
        let label = self.pick(&["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"]);
        let block = format!("{begin}\n{body}\n{end}").replace("PRIVATE KEY", label);

        let neighbours = [
            "",
            "",
            "Bag Attributes\n    friendlyName: é\n",
            "-----BEGIN CERTIFICATE-----\nMIIB\n",
            "-----BEGIN CERTIFICATE-----\nMII…\n-----END CERTIFICATE-----\n",
            "-----BEGIN CERTIFICATE\n",
            "-----END CERTIFICATE-----\n",
        ];
        let file = format!(
            "{}{block}\n{}",
            self.pick(&neighbours),
            self.pick(&neighbours)
        );
        let file = if self.sometimes() {
            file.trim_end()
        } else {
            &file
        };
        file.replace('\n', self.pick(&["\n", "\r\n", " \n", "\t\n"]))
    }

    /// A configuration file with these settings.
    pub fn yaml(&mut self, settings: &[(&str, String)]) -> Vec<u8> {
        let mut text = self.pick(&["", "---\n", "# Zürich\n\n"]).to_owned();
        for (name, value) in settings {
            let comment = self.pick(&["", "  ", " # comment"]);
            text += &format!("{name}: {}{comment}\n", serde_json::Value::from(&**value));
        }
        text += self.pick(&[
            "",
            "...\n",
            "cors:\n",
            "peer-transport-security:\n  allowed-cn:\n  - a\n  -\n",
        ]);
        let text = text.replace('\n', self.pick(&["\n", "\r\n"]));
        self.pick(&[utf16(&text), format!("\u{feff}{text}").into(), text.into()])
    }
}
