//! Attribute macros for cluster tests. Use them through `duractor_testkit::sim::sim_test` and
//! `duractor_testkit::stage::process_test`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Expr, Ident, ItemFn, Token, parse::ParseStream, parse_macro_input};

/// Turns an async function that takes a `World` into a test that runs on a simulated cluster, once
/// per seed.
///
/// ```ignore
/// // Not compiled, because the application and the test body are not defined here.
/// #[sim_test(app, nodes = 3, seeds = 200)]
/// async fn nothing_is_lost(world: World) { .. }
/// ```
///
/// The first argument is the application: a function `fn(NodeBuilder, &World) -> NodeBuilder`, or a
/// `Sim` (`sim = ..`) for further configuration. The other arguments, in any order, call the `Sim`
/// methods that take one value: `nodes`, `shards`, `seeds`, `threads`, `without` and `ends_within`.
#[proc_macro_attribute]
pub fn sim_test(options: TokenStream, item: TokenStream) -> TokenStream {
    let kind = Kind {
        new: quote!(::duractor_testkit::sim::Sim::new),
        whole: Some("sim"),
        methods: &["nodes", "shards", "seeds", "threads", "without", "ends_within"],
        takes: "a `World`",
    };
    make(options, item, &kind)
}

/// Turns an async function that takes `Processes` into a test that runs on a cluster of real
/// processes.
///
/// ```ignore
/// // Not compiled, because the application and the test body are not defined here.
/// #[process_test(app, nodes = 3)]
/// async fn nothing_is_lost(processes: Processes) { .. }
/// ```
///
/// The first argument is the application: a function `fn(NodeBuilder) -> NodeBuilder`. It can be
/// followed by `nodes` and `shards`, in any order. Use `OnProcesses` for further configuration.
#[proc_macro_attribute]
pub fn process_test(options: TokenStream, item: TokenStream) -> TokenStream {
    let kind = Kind {
        new: quote!(::duractor_testkit::stage::OnProcesses::new),
        whole: None,
        methods: &["nodes", "shards"],
        takes: "`Processes`",
    };
    make(options, item, &kind)
}

/// The parts that differ between the two macros.
struct Kind {
    /// The constructor that builds the test from an application.
    new: proc_macro2::TokenStream,
    /// The option that supplies a fully configured test instead, if any.
    whole: Option<&'static str>,
    /// Methods that take one value.
    methods: &'static [&'static str],
    takes: &'static str,
}

fn make(options: TokenStream, item: TokenStream, kind: &Kind) -> TokenStream {
    let parse = |input: ParseStream<'_>| Options::parse(input, kind);
    let options = parse_macro_input!(options with parse);
    let test = parse_macro_input!(item as ItemFn);
    expand(&options, &test, kind).unwrap_or_else(syn::Error::into_compile_error).into()
}

struct Options {
    sim: proc_macro2::TokenStream,
    calls: Vec<(Ident, Expr)>,
}

impl Options {
    fn parse(input: ParseStream<'_>, kind: &Kind) -> syn::Result<Self> {
        let mut sim = None;
        let mut calls = Vec::new();
        while !input.is_empty() {
            if input.peek(Ident) && input.peek2(Token![=]) {
                let name: Ident = input.parse()?;
                input.parse::<Token![=]>()?;
                let value: Expr = input.parse()?;
                if kind.whole.is_some_and(|whole| name == whole) && sim.is_none() {
                    sim = Some(quote!(#value));
                } else if kind.methods.iter().any(|method| name == method) {
                    calls.push((name, value));
                } else {
                    let all: Vec<_> = kind.whole.iter().chain(kind.methods).copied().collect();
                    let text = format!("expected one of {}", all.join(", "));
                    return Err(syn::Error::new(name.span(), text));
                }
            } else if sim.is_none() {
                let (app, new): (Expr, _) = (input.parse()?, &kind.new);
                sim = Some(quote!(#new(#app)));
            } else {
                return Err(input.error("the application was already specified"));
            }
            if !input.is_empty() {
                input.parse::<Token![,]>()?;
            }
        }
        let sim = sim.ok_or_else(|| {
            input.error("expected the application as the first argument: (app, ..)")
        })?;
        Ok(Self { sim, calls })
    }
}

fn expand(options: &Options, test: &ItemFn, kind: &Kind) -> syn::Result<proc_macro2::TokenStream> {
    let signature = &test.sig;
    if signature.asyncness.is_none() || signature.inputs.len() != 1 {
        let text = format!("this test must be an `async fn` that takes {}", kind.takes);
        return Err(syn::Error::new_spanned(signature, text));
    }
    let Options { sim, calls } = options;
    let (methods, values): (Vec<_>, Vec<_>) =
        calls.iter().map(|(name, value)| (name, value)).unzip();
    let (attributes, visibility, name) = (&test.attrs, &test.vis, &signature.ident);
    let (inputs, output, body) = (&signature.inputs, &signature.output, &test.block);
    let path = quote!(::core::concat!(::core::module_path!(), "::", ::core::stringify!(#name)));
    Ok(quote! {
        #[cfg_attr(test, test)]
        #(#attributes)*
        #visibility fn #name() {
            async fn #name(#inputs) #output #body
            let sim = #sim #(.#methods(#values))*;
            sim.test(::duractor_testkit::sim::test_name(#path), #name);
        }
    })
}
