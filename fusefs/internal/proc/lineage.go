package proc

import (
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/losses"
)

// Session returns the session ID of a thread. That is 0 if the session began outside this PID namespace.
func (Threads) Session(thread uint32) (id uint32, ok bool) {
	if thread == 0 {
		return 0, false
	}
	session, err := unix.Getsid(int(thread))
	return uint32(session), err == nil
}

// The fields of proc_pid_stat(5) that describe a losses.Process.
const (
	parentField    = 4
	sessionField   = 6
	startTimeField = 22
)

// Lineage returns the process of a thread and then its ancestors in this PID namespace. It returns nil if one of them is
// hidden, as with the hidepid option of proc(5).
func (Threads) Lineage(thread uint32) []losses.Process {
	const attempts = 3 // an ancestor may exit meanwhile, and its children then have another parent
	for range attempts {
		if lineage := readLineage(ProcessOf(thread)); lineage != nil {
			return lineage
		}
	}
	return nil
}

func readLineage(process uint32) (lineage []losses.Process) {
	for process != 0 {
		stat := procFile(process, "stat")
		p := losses.Process{
			ID:      process,
			Session: uint32(statField(stat, sessionField)),
			Started: time.Duration(statField(stat, startTimeField)) * losses.StartedPrecision,
			Program: programOf(stat),
		}
		if lineage == nil {
			p.LoginUser = loginUserOf(process)
		}
		reused := len(lineage) > 0 && p.Started > lineage[len(lineage)-1].Started // no parent is younger than its child
		if stat == "" || reused {
			return nil
		}
		lineage = append(lineage, p)
		process = uint32(statField(stat, parentField))
	}
	return lineage
}

// loginUserOf returns the user ID that pam_loginuid(8) has given to a process or to one of its ancestors.
func loginUserOf(process uint32) uint32 {
	id, err := strconv.ParseUint(procFile(process, "loginuid"), 10, 32)
	if err != nil {
		return losses.NoLogin
	}
	return uint32(id) // the kernel has the same value for no login
}

// programOf returns the second field of proc_pid_stat(5), which is in parentheses and may contain any character.
func programOf(stat string) string {
	_, rest, _ := strings.Cut(stat, "(")
	return strings.Clone(rest[:max(strings.LastIndexByte(rest, ')'), 0)])
}
