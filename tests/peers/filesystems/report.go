package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"dfs/tests/bench"
	"dfs/tests/delay"
)

// A report is the result of a comparison. Its filesystems are dfs, then dfs without write-back and the
// older dfs if they were asked for, and then the peers.
type report struct {
	options
	bench.Comparison
	systems []bench.Filesystem
	dd      float64       // MiB/s of bench.ParallelDD, which is not among the rows; or 0
	peak    []int         // for each filesystem, the peak resident memory of its largest process in MiB
	steal   float64       // fraction of the machine's CPU time that the hypervisor withheld
	ping    time.Duration // the measured round trip
}

func (r *report) measure(ctx context.Context) (err error) {
	if r.ping, err = delay.RoundTrip(); err != nil {
		return err
	}
	stolen, total := cpuTicks()
	if r.Comparison, err = r.Compare(ctx, r.systems); err != nil {
		return err
	}
	stolenAfter, totalAfter := cpuTicks()
	r.steal = (stolenAfter - stolen) / max(totalAfter-total, 1)
	for _, s := range r.systems {
		peak := 0
		for _, pid := range s.Pids {
			peak = max(peak, peakResident(pid))
		}
		r.peak = append(r.peak, peak)
	}
	i := slices.IndexFunc(r.Rows, func(row bench.ComparisonRow) bool { return row.Name == bench.ParallelDD })
	if i < 0 {
		return nil
	}
	var rates []float64
	for _, cell := range r.Rows[i].Cells {
		if cell.Err != nil {
			return cell.Err
		}
		rates = append(rates, cell.Rates...)
	}
	slices.Sort(rates)
	r.dd, r.Rows = rates[(len(rates)-1)/2], slices.Delete(r.Rows, i, i+1)
	return nil
}

// cpuTicks returns the stolen and the total CPU time since boot; see proc_stat(5).
func cpuTicks() (stolen, total float64) {
	const steal = 8 // the last column that is not part of another
	b, _ := os.ReadFile("/proc/stat")
	if fields := strings.Fields(string(b)); len(fields) > steal {
		for _, field := range fields[1 : steal+1] {
			stolen, _ = strconv.ParseFloat(field, 64)
			total += stolen
		}
	}
	return stolen, total
}

// peakResident returns the most memory that a process has had resident, in MiB, or 0 if it has exited.
func peakResident(pid int) int {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(b), "VmHWM:")
	var kib int
	fmt.Sscan(rest, &kib)
	return kib >> 10
}

// firstPeer returns the index of the first filesystem that is not dfs.
func (r *report) firstPeer() int { return len(r.systems) - len(r.peers) }

func best(cells []bench.ComparisonCell) (rate float64) {
	for _, cell := range cells {
		rate = max(rate, cell.Rate)
	}
	return rate
}

// markdown returns the table of medians, with the best of each row in bold, and notes below it.
func (r *report) markdown() string {
	var b, failures strings.Builder
	line := func(cells []string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	head := []string{"workload"}
	for _, s := range r.systems {
		head = append(head, s.Name)
	}
	if r.against != "" {
		head = append(head, "ratio to "+r.againstName)
		if r.noWriteBack {
			head = append(head, "the same without write-back")
		}
	}
	if len(r.peers) > 0 {
		head = append(head, "ratio to the best peer")
	}
	line(head)
	fmt.Fprintf(&b, "|---%s|\n", strings.Repeat("|--:", len(head)-1))
	for _, row := range r.Rows {
		cells := []string{row.Name}
		if row.Unit != "/s" {
			cells[0] += ", " + row.Unit
		}
		for k, cell := range row.Cells {
			text := formatRate(cell.Rate)
			if cell.Err != nil {
				text = "failed"
				fmt.Fprintf(&failures, "- %s failed on %s: %v\n", row.Name, r.systems[k].Name, cell.Err)
			} else if cell.Rate == best(row.Cells) {
				text = "**" + text + "**"
			}
			cells = append(cells, text)
		}
		if r.against != "" {
			older := r.firstPeer() - 1
			for _, cell := range row.Cells[:older] {
				cells = append(cells, formatRatio(cell.Rate, row.Cells[older].Rate))
			}
		}
		if len(r.peers) > 0 {
			cells = append(cells, formatRatio(row.Cells[0].Rate, best(row.Cells[r.firstPeer():])))
		}
		line(cells)
	}
	return b.String() + r.notes() + failures.String()
}

// notes returns a list of the conditions of the comparison.
func (r *report) notes() string {
	var b strings.Builder
	fmt.Fprintf(&b, "\n- Calls or entries a second unless noted. Medians of %d rounds at scale %g, with a large file "+
		"of %d MiB.\n", r.Rounds, r.Scale, r.FileSize)
	mounts := "their own mounts"
	if r.clients {
		mounts = "clients"
	}
	fmt.Fprintf(&b, "- dfs had %d nodes, and was measured on %s. An idle round trip took %.2f ms.\n",
		r.nodes, mounts, 1000*r.ping.Seconds())
	for _, row := range r.Rows {
		if row.Name == bench.SequentialWrite && r.dd > 0 {
			fmt.Fprintf(&b, "- Three parallel `dd conv=fsync` write %s MiB/s each. dfs reaches %s of that.\n",
				formatRate(r.dd), formatRatio(row.Cells[0].Rate, r.dd))
		}
	}
	var peaks []string
	for k, s := range r.systems {
		peaks = append(peaks, fmt.Sprintf("%s %d MiB", s.Name, r.peak[k]))
	}
	fmt.Fprintf(&b, "- Peak resident memory of the largest process: %s.\n", strings.Join(peaks, ", "))
	fmt.Fprintf(&b, "- CPU steal was %.1f%%. The idle filesystems used %.1f%% of one core, at the lowest priority.\n",
		100*r.steal, 100*r.Disturbance)
	return b.String()
}

// formatRate groups thousands, and gives low rates a decimal.
func formatRate(rate float64) string {
	if rate < 10 {
		return fmt.Sprintf("%.1f", rate)
	}
	text := fmt.Sprintf("%.0f", rate)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

func formatRatio(rate, base float64) string {
	if rate == 0 || base == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", rate/base)
}
