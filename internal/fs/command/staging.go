package command

import "strings"

// StagingPrefix begins the name under which a restore builds a new file or tree.
const StagingPrefix = ".dfs-restore-"

// IsStaging reports whether a name has StagingPrefix.
func IsStaging(name string) bool { return strings.HasPrefix(name, StagingPrefix) }
