package order

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"dfs/internal/streams"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sums is the checksum of a server's output. It does not depend on how the output is split.
type sums struct {
	crc  uint32
	conn [8]byte // of the last output
}

func (s *sums) add(conn uint64, data []byte) {
	if conn != binary.LittleEndian.Uint64(s.conn[:]) {
		binary.LittleEndian.PutUint64(s.conn[:], conn)
		s.crc = crc32.Update(s.crc, castagnoli, s.conn[:])
	}
	s.crc = crc32.Update(s.crc, castagnoli, data)
}

// A round is the vote that a Check begins.
type round struct {
	version uint64             // of the Check, or of the entry that ended the last round
	digest  bool               // the reports include the state
	waiting []streams.MemberID // the members that were ready at the Check, and have not reported
	reports []Message
	decided bool
}

// A judgment compares this copy with the others, at the last Check that can show a divergence. Its
// own result and the verdict arrive in either order, because digests are computed in the background.
type judgment struct {
	version      uint64
	own, verdict *Sum

	passed uint64 // the version of the last such Check at which this copy was not found to differ
}

// WantsDigest reports whether the last Check asks for the server's digest.
func (c *Core) WantsDigest() bool { return c.round.digest }

// WantsCheckpoint reports whether this copy is to take a checkpoint at the Check that was just
// applied, after it has begun the digest. It may store that once Passed says so.
func (c *Core) WantsCheckpoint() bool {
	return c.usage.attempted == c.at.Time && c.header.Saver == c.self
}

// Passed reports whether this copy has agreed with the others at the Check of a version or a later
// one, or if none of them has answered in time (OR7).
func (c *Core) Passed(version uint64) bool { return c.own.passed >= version }

// NewReport returns this copy's report for the Check that was just applied. The caller adds the
// digest, calls Record, and sends the report if it is ready. If the digest fails at this copy alone,
// it does neither.
func (c *Core) NewReport() Message {
	m := Message{Kind: Report, Ref: c.round.version, Sum: Sum{Output: c.sums.crc}}
	c.sums = sums{}
	return m
}

// Record takes this copy's report. It returns Diverged if the others have decided otherwise.
func (c *Core) Record(report *Message) Effect {
	if sum := report.Sum; report.Ref == c.own.version {
		c.own.own = &sum
		return c.judge()
	}
	return None
}

func (c *Core) judge() Effect {
	switch j := &c.own; {
	case j.own == nil || j.verdict == nil:
	case !c.agree(*j.own, *j.verdict):
		return Diverged
	default:
		j.passed = j.version
	}
	return None
}

// OutputDiffers reports whether copies have reported different output since the last digest. That
// alone is no divergence if the server has a digest: replies may include memory usage, for example.
func (c *Core) OutputDiffers() bool { return c.usage.suspect }

func (c *Core) check(m *Message) Effect {
	r := &c.round
	if !r.decided && len(r.reports) > 0 && c.votes(r.reports[0].Sum) < len(r.reports) {
		r.waiting = nil // the members that could settle the conflict are too slow
		return c.tally()
	}
	if j := &c.own; !r.decided && j.version == r.version && j.own != nil && c.votes(*j.own) == len(r.reports) {
		j.passed = j.version // or copies that are stopped would keep the log from being trimmed
	}
	digest := (m.Digest || m.Checkpoint) && c.cfg.Saves
	*r = round{version: c.at.Version, digest: digest, waiting: slices.Clone(c.header.Ready)}
	if r.digest || !c.cfg.Saves {
		c.own = judgment{version: r.version, passed: c.own.passed}
	}
	c.usage.check(c.at.Time, r.digest, m.Cost)
	if m.Checkpoint && c.cfg.Saves {
		c.header.Saver = m.From
		c.usage.attempt(c.at.Time)
	}
	return Checked
}

func (c *Core) report(m *Message) Effect {
	r := &c.round
	i := slices.Index(r.waiting, m.From)
	if i < 0 {
		return None
	}
	r.waiting = slices.Delete(r.waiting, i, i+1)
	r.reports = append(r.reports, *m)
	c.usage.checked = c.at.Time
	c.usage.suspect = c.usage.suspect || m.Sum.Output != r.reports[0].Sum.Output
	return c.tally()
}

// agree compares the state if the server has a digest, and otherwise the output.
func (c *Core) agree(a, b Sum) bool {
	if c.cfg.Saves {
		return a.State == b.State
	}
	return a.Output == b.Output
}

func (c *Core) votes(sum Sum) (n int) {
	for _, m := range c.round.reports {
		if c.agree(m.Sum, sum) {
			n++
		}
	}
	return n
}

// tally decides the round if it can (OR4).
func (c *Core) tally() Effect {
	r := &c.round
	r.waiting = slices.DeleteFunc(r.waiting, func(m streams.MemberID) bool { return !c.isReady(m) })
	if r.decided || len(r.reports) == 0 {
		return None
	}
	for _, m := range r.reports {
		if 2*c.votes(m.Sum) > len(r.reports)+len(r.waiting) {
			return c.decide(m.Sum)
		}
	}
	if len(r.waiting) > 0 {
		return None
	}
	// No replay may lead to the state that is kept, so that needs a checkpoint.
	kept := r.reports[max(0, slices.IndexFunc(r.reports, func(m Message) bool { return c.isReady(m.From) }))]
	c.header.Conflict = Conflict{c.at.Time, kept.From.Node}
	c.usage.requested = true
	return c.decide(kept.Sum)
}

func (c *Core) decide(verdict Sum) Effect {
	c.round.decided = true
	if c.round.version != c.own.version {
		return None
	}
	c.own.verdict = &verdict
	return c.judge()
}
