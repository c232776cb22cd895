package sim

// landEarly stores a random subset of the writes in flight to e before they are delivered, as an
// RDMA adapter may. Bytes land in any order, words only after all earlier writes, and both may
// overtake messages (F1). It reports whether anything landed.
func (n *Network) landEarly(e *linkEnd) (landed bool) {
	gap := false // an earlier write has not landed, so words must wait
	for _, it := range e.inbox.all() {
		if it.data == nil {
			if it.up {
				continue
			}
			break // Down: data of the next connection must not land before it
		}
		for i := range it.data.frames {
			f := &it.data.frames[i]
			switch {
			case f.kind == kindMessage || f.landed:
			case f.kind == kindWords && gap || n.rng.IntN(4) == 0 || !e.owner.store(it.data, f):
				gap = true
			default:
				f.landed = true
				landed = true
			}
		}
	}
	return landed
}
