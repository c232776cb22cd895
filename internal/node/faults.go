package node

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rebalance"
	"dfs/shards"
)

// findFaults returns what is wrong with this node and only it can see, in a fixed order. It runs every
// few seconds, and must not block. report fills in Node and Since.
func (c *controlAPI) findFaults() (faults []control.Fault) {
	if c.storage.Space.Disk().Full() {
		faults = append(faults, control.Fault{Kind: health.DiskFull})
	}
	for _, d := range c.disks.List()[1:] {
		if d.State == datadir.DiskWorks && d.Space.Full() {
			faults = append(faults, control.Fault{Kind: health.DiskFull, Disk: d.Path})
		}
	}
	engines := c.engines()
	for _, g := range slices.Sorted(maps.Keys(engines)) {
		if corrupt := engines[g].Data().Unrepaired(repairTime); len(corrupt) > 0 {
			detail := fmt.Sprintf("the record at LSN %d, and perhaps others; dfs scrub names the files", corrupt[0])
			faults = append(faults, control.Fault{Kind: health.Corrupt, Group: &g, Detail: detail})
		}
		switch damage, stuck := engines[g].Rebuilder().Damage(); {
		case stuck != nil:
			detail := fmt.Sprintf("%v; %v", damage, stuck)
			faults = append(faults, control.Fault{Kind: health.RebuildStuck, Group: &g, Detail: detail})
		case damage != nil:
			faults = append(faults, control.Fault{Kind: health.ReplicaDamaged, Group: &g, Detail: damage.Error()})
		}
	}
	failures := c.host.Failures()
	for _, g := range slices.Sorted(maps.Keys(failures)) {
		kind := health.ReplicaFailed
		if errors.Is(failures[g], shards.ErrUndecodable) {
			kind = health.ReplicaHalted
		}
		faults = append(faults, control.Fault{Kind: kind, Group: &g, Detail: failures[g].Error()})
	}
	failures = c.host.MoveFailures()
	for _, g := range slices.Sorted(maps.Keys(failures)) {
		faults = append(faults, control.Fault{Kind: health.MoveFailed, Group: &g, Detail: failures[g].Error()})
	}
	switch problem, hides := c.mount.report(); {
	case problem != "":
		faults = append(faults, control.Fault{Kind: health.MountFailed, Detail: problem})
	case hides != "":
		faults = append(faults, control.Fault{Kind: health.MountHides, Detail: hides})
	}
	if problem := c.clock.Status().Problem; problem != "" {
		faults = append(faults, control.Fault{Kind: health.ClockWrong, Detail: problem})
	}
	if client, ok := c.clients.server.RollbackWitness(); ok {
		detail := fmt.Sprint("client ", client.ClientNumber())
		faults = append(faults, control.Fault{Kind: health.RollbackSeen, Detail: detail})
	}
	return faults
}

// knownFaults is the last result of findFaults, with the time at which each was first found.
type knownFaults struct {
	mu     sync.Mutex
	faults []control.Fault
}

// report returns what the node tells the others about itself; see rebalance.Config.Report.
func (c *controlAPI) report() rebalance.Report {
	c.known.mu.Lock()
	defer c.known.mu.Unlock()
	faults := c.findFaults()
	for i := range faults {
		f := &faults[i]
		f.Node = c.cfg.ID
		f.Since = c.clock.Time().Round(0)
		f.Detail = printable(f.Detail)
		if j := slices.IndexFunc(c.known.faults, f.Is); j >= 0 {
			f.Since = c.known.faults[j].Since
		}
	}
	c.known.faults = faults
	host, _ := os.Hostname() // without it, the address names the node
	return rebalance.Report{Incarnation: c.data.Incarnation, Host: printable(host), Faults: faults}
}
