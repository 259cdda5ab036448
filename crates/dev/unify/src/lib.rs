//! Nothing: its manifest makes a build of the programs compile third-party crates as the build of the tests does.
