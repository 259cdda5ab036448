module scatter.invalid/files

go 1.25

require scatter.invalid/scatter v0.0.0

replace scatter.invalid/scatter => ../../go
