// Package quota admits a mount's writes against the byte limits of directory quotas.
//
// The namespace enforces the file count of a quota. No state machine can enforce the byte limit:
// each data shard knows only its own files, and a buffered write(2) returns before the shard sees
// it. So the mount enforces the byte limit.
//
// To add up all shards for each write would be too slow. So each mount periodically computes the
// remaining space, and takes a small share of that space for its own writes. A write that fits into
// the share needs no further check. Near the limit there are no shares, and each write is checked
// against the actual usage. Mounts do not coordinate, so concurrent writes on several mounts may
// overshoot the limit.
//
// Quotas can be nested. A write must fit into each quota around its file, and the mount has a share
// of each quota.
package quota
