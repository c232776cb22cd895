package control

import "dfs/internal/ids"

// Limits holds the limits of a quota, where 0 is unlimited, or its usage.
type Limits struct {
	Bytes uint64 `json:"bytes"`
	Files uint64 `json:"files"`

	History uint64 `json:"history,omitempty"` // budget in bytes; 0 for the default
}

// Quotas is one page of the cluster's quotas, sorted by ID.
type Quotas struct {
	Quotas []Quota `json:"quotas"`
	More   bool    `json:"more,omitempty"` // another page follows
}

// Quota describes the quota of a directory tree.
type Quota struct {
	Quota    ids.Quota `json:"quota"`
	Ino      ids.Ino   `json:"ino"`
	Path     string    `json:"path"` // path in the responding node's mount
	Limits   Limits    `json:"limits"`
	Used     Limits    `json:"used"`
	Counting bool      `json:"counting,omitempty"` // existing files are still being counted

	Metadata      uint64 `json:"metadata"` // bytes of names, symlink targets and extended attributes
	MetadataLimit uint64 `json:"metadata_limit"`
}
