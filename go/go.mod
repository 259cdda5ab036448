module scatter.invalid/scatter

go 1.25
