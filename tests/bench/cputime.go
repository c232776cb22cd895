package bench

import (
	"fmt"
	"os"
	"strings"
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

// cpuTimeOf returns the total CPU time of the given processes, ignoring any that have exited.
func cpuTimeOf(pids []int) (sum time.Duration) {
	for _, pid := range pids {
		var t unix.Timespec
		if unix.ClockGettime(int32(^pid<<3|2), &t) == nil { // the result of clock_getcpuclockid(3)
			sum += time.Duration(t.Nano())
		}
	}
	return sum
}

// residentOf returns the resident memory of a process in bytes, or 0 if it has exited.
func residentOf(pid int) int64 {
	var size, pages int64
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	_, _ = fmt.Sscan(string(b), &size, &pages)
	return pages * int64(os.Getpagesize())
}

// peakResident returns the most resident memory that each process has while fn runs, in MiB.
func peakResident(pids []int, fn func() error) (peaks []float64, _ error) {
	for _, pid := range pids { // reset the peak; see proc_pid_clear_refs(5)
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0); err != nil {
			return nil, err
		}
	}
	if err := fn(); err != nil {
		return nil, err
	}
	for _, pid := range pids {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, field, _ := strings.Cut(string(status), "VmHWM:")
		var kib float64
		if _, err := fmt.Sscan(field, &kib); err != nil {
			return nil, fmt.Errorf("read the peak memory of process %d: %w", pid, err)
		}
		peaks = append(peaks, kib/1024)
	}
	return peaks, nil
}
