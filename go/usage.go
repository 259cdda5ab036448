package scatter

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
)

// Quota limits the storage of a prefix. A nil field sets no limit.
type Quota struct {
	Keys  *uint64 `json:"keys"`
	Bytes *uint64 `json:"bytes"`
}

// Usage is the storage that a prefix takes.
type Usage struct {
	Keys  uint64 `json:"keys"`
	Bytes uint64 `json:"bytes"`
	// Exact is false while a group recounts its share after a split or merge.
	Exact bool `json:"exact"`
	// Limit is the quota of exactly this prefix. A shorter prefix may have another.
	Limit Quota `json:"limit"`
	// Exceeded is true if the prefix has reached its limit, so that puts and adds fail with a [*QuotaError].
	Exceeded bool `json:"exceeded"`
}

// Usage measures a prefix that ends in a slash.
func (c *Client) Usage(ctx context.Context, prefix string) (Usage, error) {
	type measurement struct {
		Usage
		prefixField
	}
	var result measurement
	_, err := c.call(ctx, &request{
		method: http.MethodGet,
		path:   "/v1/usage?prefix=" + escape(prefix),
		decode: decodeJSON(&result, func(m measurement) bool { return m.prefix() != "" }),
	})
	return result.Usage, err
}

type prefixField struct {
	Prefix       string `json:"prefix"`
	PrefixBase64 []byte `json:"prefix_base64"`
}

func (f prefixField) prefix() string { return cmp.Or(f.Prefix, string(f.PrefixBase64)) }

// withQuota adds the fields of a storage quota to its refusal.
func (p problem) withQuota(refused *RefusedError) error {
	var fields struct {
		prefixField
		Usage Usage `json:"usage"`
		Limit Quota `json:"limit"`
	}
	if refused.Kind != "storage-quota" || json.Unmarshal(p.body, &fields) != nil {
		return refused
	}
	return &QuotaError{fields.prefix(), fields.Usage.Keys, fields.Usage.Bytes, fields.Limit, refused}
}
