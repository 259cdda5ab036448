version: "2"
linters:
  default: standard
  enable: [bodyclose, errorlint, exhaustive, lll, misspell, nilerr, nolintlint, revive, unconvert]
  settings:
    errcheck:
      exclude-functions: ["(*scatter.invalid/scatter.Session).Close"]
    exhaustive:
      default-signifies-exhaustive: true
    lll:
      line-length: 120
  exclusions:
    presets: [std-error-handling]
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
