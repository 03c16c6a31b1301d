//! Programs written against each release still compile. [tests/releases](../../../releases/README.md) has the other checks.

#![allow(warnings, clippy::all, clippy::pedantic, clippy::restriction, reason = "generated code that is never run")]

mod first {
    include!("../../../releases/0.1/program.rs");
}

mod second {
    include!("../../../releases/0.2/program.rs");
}

mod third {
    include!("../../../releases/0.3/program.rs");
}

mod fourth {
    include!("../../../releases/0.4/program.rs");
}

mod fifth {
    include!("../../../releases/0.5/program.rs");
}

mod sixth {
    include!("../../../releases/0.6/program.rs");
}
