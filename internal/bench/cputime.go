package bench

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// cpuTime returns the user and system CPU time that this process has used.
func cpuTime() time.Duration {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// tick is the unit of the CPU times in proc_pid_stat(5).
const tick = time.Second / 100

// cpuTimeOf returns the total CPU time of the given processes, ignoring any that have exited.
func cpuTimeOf(pids []int) (sum time.Duration) {
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			continue
		}
		// Field 2, the command name, may contain spaces and ends at the last parenthesis. User and
		// system time are fields 14 and 15.
		fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
		for _, i := range []int{14 - 3, 15 - 3} {
			if i < len(fields) {
				n, _ := strconv.Atoi(string(fields[i]))
				sum += time.Duration(n) * tick
			}
		}
	}
	return sum
}
