//! Parses a crate into what its modules define, import and name. Test code is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use proc_macro2::{Ident, Spacing, TokenStream, TokenTree};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Item, Meta, Token, Type, UseTree};

use crate::files;

/// The parts of a path such as `crate::shard::Shard`.
pub(super) type Segments = Vec<String>;

/// Returns the text of a file.
type Reader<'a> = &'a dyn Fn(&Path) -> anyhow::Result<String>;

/// The modules of a library or program, by their paths, which begin with `crate`.
#[derive(Default)]
pub(super) struct Crate {
    pub(super) modules: BTreeMap<Segments, Module>,
}

/// One module, without its submodules. What its functions define or import counts as its own.
#[derive(Default)]
pub(super) struct Module {
    pub(super) file: PathBuf,
    /// Its structs, enums, unions and traits.
    pub(super) types: BTreeSet<String>,
    /// The paths behind the names that `use` and `type` introduce.
    pub(super) aliases: BTreeMap<String, Segments>,
    /// The paths before `::*`.
    pub(super) globs: Vec<Segments>,
    /// All paths that can lead out of the module, as they are written.
    pub(super) mentions: Vec<Mention>,
}

pub(super) struct Mention {
    pub(super) path: Segments,
    pub(super) line: usize,
}

impl Crate {
    /// Follows the `mod` items from `root`, which is a `lib.rs` or `main.rs`.
    pub(super) fn load(root: &Path, read: Reader<'_>) -> anyhow::Result<Self> {
        let mut code = Self::default();
        let folder = root.parent().unwrap_or(root);
        code.add_file(&["crate".to_owned()], root, folder, read)?;
        Ok(code)
    }

    /// A crate of these files, which are named from its `src`.
    #[cfg(test)]
    pub(super) fn of(files: &[(&str, &str)]) -> Self {
        let src = Path::new("crates/a/src");
        let read = |file: &Path| {
            let found = files.iter().find(|(name, _)| src.join(name) == file);
            Ok(found.map_or("", |(_, text)| text).to_owned())
        };
        Self::load(&src.join("lib.rs"), &read).unwrap()
    }

    /// `folder` has the files of the submodules.
    fn add_file(
        &mut self,
        path: &[String],
        file: &Path,
        folder: &Path,
        read: Reader<'_>,
    ) -> anyhow::Result<()> {
        let parsed = read(file)
            .and_then(|text| Ok(syn::parse_file(&text)?))
            .with_context(|| file.display().to_string())?;
        if is_test(&parsed.attrs) {
            return Ok(());
        }
        self.add(path, &parsed.items, file, folder, read)
    }

    fn add(
        &mut self,
        path: &[String],
        items: &[Item],
        file: &Path,
        folder: &Path,
        read: Reader<'_>,
    ) -> anyhow::Result<()> {
        let mut module = Module {
            file: file.to_owned(),
            ..Module::default()
        };
        for item in items {
            let Item::Mod(child) = item else {
                module.visit_item(item);
                continue;
            };
            let name = child.ident.to_string();
            let folder = folder.join(&name);
            if is_test(&child.attrs) || !files::is_product(&folder) {
                continue;
            }
            let path = [path, &[name]].concat();
            match &child.content {
                Some((_, items)) => self.add(&path, items, file, &folder, read)?,
                None => self.add_file(&path, &folder.with_extension("rs"), &folder, read)?,
            }
        }
        self.modules.insert(path.to_vec(), module);
        Ok(())
    }
}

/// Whether the attributes keep something out of every build but those of tests.
fn is_test(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|it| it.path().is_ident("cfg"));
    conditions.any(|it| it.parse_args().is_ok_and(|meta| needs_test(&meta)))
}

fn needs_test(condition: &Meta) -> bool {
    match condition {
        Meta::Path(path) => path.is_ident("test"),
        Meta::List(list) if list.path.is_ident("all") => list
            .parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
            .is_ok_and(|parts| parts.iter().any(needs_test)),
        _ => false,
    }
}

impl Mention {
    fn of<'a>(parts: impl IntoIterator<Item = &'a Ident>) -> Self {
        let mut parts = parts.into_iter().peekable();
        Self {
            line: parts.peek().map_or(0, |first| first.span().start().line),
            path: parts.map(Ident::to_string).collect(),
        }
    }

    fn of_path(path: &syn::Path) -> Self {
        Self::of(path.segments.iter().map(|segment| &segment.ident))
    }

    fn of_type(written: &Type) -> Option<Self> {
        match written {
            Type::Path(written) => Some(Self::of_path(&written.path)),
            _ => None,
        }
    }
}

impl Module {
    /// A single word in lower case is a variable or a function, never a module or a type.
    fn mention(&mut self, mention: Mention) {
        let is_type = |name: &String| name.starts_with(char::is_uppercase);
        if mention.path.len() > 1 || mention.path.iter().any(is_type) {
            self.mentions.push(mention);
        }
    }

    fn import(&mut self, prefix: &[&Ident], tree: &UseTree) {
        let (last, name) = match tree {
            UseTree::Path(step) => {
                return self.import(&[prefix, &[&step.ident]].concat(), &step.tree);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|tree| self.import(prefix, tree));
            }
            UseTree::Glob(_) => {
                let mention = Mention::of(prefix.iter().copied());
                self.globs.push(mention.path.clone());
                return self.mentions.push(mention);
            }
            UseTree::Name(leaf) => (&leaf.ident, None),
            UseTree::Rename(leaf) => (&leaf.ident, Some(leaf.rename.to_string())),
        };
        let last = Some(last).filter(|last| *last != "self");
        let mention = Mention::of(prefix.iter().copied().chain(last));
        if let Some(name) = name.or_else(|| mention.path.last().cloned()) {
            self.aliases.insert(name, mention.path.clone());
        }
        self.mentions.push(mention);
    }

    /// Finds the paths in the input of a macro, which has no syntax of its own.
    fn scan(&mut self, tokens: TokenStream) {
        let mut path = Vec::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Punct(mark)
                    if mark.as_char() == ':'
                        && (colons == 1 || mark.spacing() == Spacing::Joint) =>
                {
                    colons += 1;
                    continue;
                }
                TokenTree::Ident(word) if colons == 2 => path.push(word),
                token => {
                    self.mention(Mention::of(&std::mem::take(&mut path)));
                    match token {
                        TokenTree::Ident(word) => path.push(word),
                        TokenTree::Group(group) => self.scan(group.stream()),
                        _ => {}
                    }
                }
            }
            colons = 0;
        }
        self.mention(Mention::of(&path));
    }
}

/// Visitors that pass over test code. Those with a second name also record a type.
macro_rules! outside_tests {
    ($($visit:ident($node:ident $(, $name:ident)?)),* $(,)?) => {$(
        fn $visit(&mut self, node: &syn::$node) {
            if !is_test(&node.attrs) {
                $(self.types.insert(node.$name.to_string());)?
                visit::$visit(self, node);
            }
        }
    )*};
}

impl Visit<'_> for Module {
    outside_tests! {
        visit_item_struct(ItemStruct, ident), visit_item_enum(ItemEnum, ident),
        visit_item_union(ItemUnion, ident), visit_item_trait(ItemTrait, ident),
        visit_item_fn(ItemFn), visit_item_const(ItemConst), visit_item_static(ItemStatic),
        visit_item_macro(ItemMacro), visit_item_mod(ItemMod), visit_item_impl(ItemImpl),
        visit_impl_item_fn(ImplItemFn), visit_impl_item_const(ImplItemConst),
        visit_trait_item_fn(TraitItemFn),
        visit_field(Field), visit_field_value(FieldValue), visit_variant(Variant), visit_arm(Arm),
        visit_local(Local), visit_stmt_macro(StmtMacro), visit_expr_block(ExprBlock),
        visit_expr_if(ExprIf), visit_expr_call(ExprCall), visit_expr_method_call(ExprMethodCall),
    }

    fn visit_item_use(&mut self, node: &syn::ItemUse) {
        if !is_test(&node.attrs) {
            self.import(&[], &node.tree);
        }
    }

    fn visit_item_type(&mut self, node: &syn::ItemType) {
        if is_test(&node.attrs) {
            return;
        }
        if let Some(target) = Mention::of_type(&node.ty) {
            self.aliases.insert(node.ident.to_string(), target.path);
        }
        visit::visit_item_type(self, node);
    }

    fn visit_path(&mut self, node: &syn::Path) {
        self.mention(Mention::of_path(node));
        visit::visit_path(self, node);
    }

    fn visit_macro(&mut self, node: &syn::Macro) {
        self.visit_path(&node.path);
        self.scan(node.tokens.clone());
    }

    /// `pub(in path)` uses nothing of that module.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}
