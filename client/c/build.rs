//! Passes options to the linker of the shared library.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let os = env::var("CARGO_CFG_TARGET_OS").unwrap_or_default();
    let abi = env::var("CARGO_CFG_TARGET_ENV").unwrap_or_default();

    // Programs find the library by this name. It has no version, because no release breaks the interface.
    match os.as_str() {
        "linux" => link_with("-soname,libinkfast_c.so"),
        "macos" => link_with("-install_name,@rpath/libinkfast_c.dylib"),
        _ => {}
    }
    if os == "linux" && abi == "gnu" {
        // The module `host_lookups` has the wrapper. The second option keeps a program's own wrapper from replacing it.
        link_with("--wrap=getaddrinfo");
        link_with("-Bsymbolic");
    }
}

fn link_with(option: &str) {
    println!("cargo::rustc-cdylib-link-arg=-Wl,{option}");
}
