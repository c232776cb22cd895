package control

import "dfs/internal/ids"

// Limits are those of a quota, 0 for none, or what of them is used.
type Limits struct {
	Bytes uint64 `json:"bytes"`
	Files uint64 `json:"files"`

	History uint64 `json:"history,omitempty"` // budget in bytes; 0 for the default
}

// Quotas are some of the quotas of the cluster, by number.
type Quotas struct {
	Quotas []Quota `json:"quotas"`
	More   bool    `json:"more,omitempty"` // behind the last of them
}

// Quota is the limit of what is below a directory.
type Quota struct {
	Quota    ids.Quota `json:"quota"`
	Ino      ids.Ino   `json:"ino"`
	Path     string    `json:"path"` // where the node that answers has it mounted
	Limits   Limits    `json:"limits"`
	Used     Limits    `json:"used"`
	Counting bool      `json:"counting,omitempty"` // what was there before the quota is not all counted yet

	Metadata      uint64 `json:"metadata"` // bytes of names, symlink targets and extended attributes
	MetadataLimit uint64 `json:"metadata_limit"`
}
