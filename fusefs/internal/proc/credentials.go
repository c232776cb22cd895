package proc

import (
	"os"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
)

var ownUIDMap = sync.OnceValue(func() string { return procFile(uint32(os.Getpid()), "uid_map") })

// CredentialsOf returns the credentials of a thread, from proc_pid_status(5). They are zero if the
// thread cannot be identified.
func CredentialsOf(thread uint32) state.Credentials {
	c := parseCredentials(statusFile.read(thread))
	if c.Caps != 0 {
		if uidMap := procFile(thread, "uid_map"); uidMap != ownUIDMap() {
			groups := ids.ParseIDMap(procFile(thread, "gid_map"))
			c.Reach.Namespace = &ids.Mapping{Users: ids.ParseIDMap(uidMap), Groups: groups}
		}
	}
	return c
}

func parseCredentials(status string) state.Credentials {
	field := func(name string) string { return statusField(status, name) }
	const filesystemID = 3 // follows the real, effective and saved IDs
	uids := parseIDs(field("Uid"))
	gids := parseIDs(field("Gid"))
	// A kernel thread, which has no memory, appears as root whichever user it acts for.
	if len(uids) <= filesystemID || len(gids) <= filesystemID || field("VmSize") == "" || field("Kthread") == "1" {
		return state.Credentials{}
	}
	caps, _ := strconv.ParseUint(field("CapEff"), 16, 64)
	return state.Credentials{
		Identified: true,
		UID:        uids[filesystemID],
		Groups:     append(parseIDs(field("Groups")), gids[filesystemID]),
		Caps:       caps,
		Override:   caps&(1<<unix.CAP_DAC_OVERRIDE|1<<unix.CAP_DAC_READ_SEARCH) != 0,
	}
}

func parseIDs(text string) (all []uint32) {
	for word := range strings.FieldsSeq(text) {
		if id, err := strconv.ParseUint(word, 10, 32); err == nil {
			all = append(all, uint32(id))
		}
	}
	return all
}
