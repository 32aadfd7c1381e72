//! Gives the shared library the name by which programs find it. The name has no version, because no release breaks the
//! interface.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let name = match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("linux") => "-soname,libinkfast_c.so",
        Ok("macos") => "-install_name,@rpath/libinkfast_c.dylib",
        _ => return,
    };
    println!("cargo::rustc-cdylib-link-arg=-Wl,{name}");
}
