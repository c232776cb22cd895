package watchdog

import (
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/mountpoint"
)

// exitTimeout is how long a killed server is given to exit.
const exitTimeout = time.Second

// Rescue helps a server that was killed along with its watchdog. If process pid has been killed and
// does not exit, Rescue aborts the connection of the mount of source at path and waits again. It
// leaves a live process alone, and is best effort: the caller checks for what the process held.
func Rescue(pid int, path, source string) {
	if !stuck(pid) {
		return
	}
	if m, _ := mountpoint.At(path); m.Type == mountpoint.Type && m.Source == source {
		if f, err := m.OpenAbort(); err == nil {
			_, _ = f.WriteString("1")
			f.Close()
			stuck(pid)
		}
	}
}

// stuck waits while a process is dying, and reports whether it still is after exitTimeout.
func stuck(pid int) bool {
	for deadline := time.Now().Add(exitTimeout); dying(pid); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			return true
		}
	}
	return false
}

// statusOf returns the fields of /proc/PROCESS/status, or none if there is no such process.
func statusOf(process string) map[string]string {
	status, _ := os.ReadFile("/proc/" + process + "/status")
	field := map[string]string{}
	for line := range strings.Lines(string(status)) {
		key, value, _ := strings.Cut(line, ":")
		field[key] = strings.TrimSpace(value)
	}
	return field
}

// dying reports whether a process has been killed and still has a thread that has not exited.
func dying(pid int) bool {
	field := statusOf(strconv.Itoa(pid))
	if strings.HasPrefix(field["State"], "Z") { // the main thread is a zombie
		return field["Threads"] != "1"
	}
	// The main thread takes its own SIGKILL a while before it becomes a zombie. The signal that kill(2)
	// has sent to the whole process stays pending.
	own, _ := strconv.ParseUint(field["SigPnd"], 16, 64)
	shared, _ := strconv.ParseUint(field["ShdPnd"], 16, 64)
	return (own|shared)&(1<<(unix.SIGKILL-1)) != 0
}
