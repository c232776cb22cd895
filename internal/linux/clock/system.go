package clock

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"time"

	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/sched"
)

// Machine returns the sources of this machine, with system in place of the system clock.
func Machine(system func() time.Time) Config {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err == nil {
		offsets, _ := os.ReadFile("/proc/self/timens_offsets") // absent without time namespaces
		id = append(id, offsets...)
	}
	return Config{System: system, SinceBoot: sched.SinceBoot, Boot: strings.Join(strings.Fields(string(id)), " ")}
}

// Watch calls Poll once a second until ctx ends, and then polled. It logs when a
// problem begins and ends.
func (c *Clock) Watch(ctx context.Context, log *slog.Logger, polled func()) {
	var was [2]bool
	for {
		c.Poll()
		polled()
		st := c.Status()
		is := [2]bool{st.Jump != 0, st.Lead != 0}
		if is != was && st.Problem != "" {
			log.Warn("the time is in doubt", "reason", st.Problem)
		} else if is != was {
			log.Info("the time agrees with the system clock again")
		}
		was = is
		if !tasks.Sleep(ctx, tasks.Aligned(time.Second)) {
			return
		}
	}
}
