package fabric

// Fence enforces F5 for one peer by recording the connection on which each region was first
// written. Fabric implementations consult it before every write. The zero value is disconnected. A
// Fence is not safe for concurrent use.
type Fence struct {
	connCount uint64 // connections established so far; they are numbered from 1
	conn      uint64 // number of the current connection; 0 if disconnected
	// first maps each region to the value of conn at its first write. Entries are never removed;
	// each view adds a few dozen bytes per region.
	first map[RegionID]uint64
	// A one-entry cache of first, because consecutive writes usually target the same region.
	cachedRegion RegionID
	cachedFirst  uint64
	cacheValid   bool
}

// Connected records that a new connection is up.
func (f *Fence) Connected() {
	f.connCount++
	f.conn = f.connCount
}

// Disconnected records that the current connection is down.
func (f *Fence) Disconnected() { f.conn = 0 }

// Open reports whether there is a connection.
func (f *Fence) Open() bool { return f.conn != 0 }

// Allows reports whether a write to the region may be sent now (F5).
func (f *Fence) Allows(id RegionID) bool {
	if !f.cacheValid || f.cachedRegion != id {
		first, ok := f.first[id]
		if !ok {
			if f.first == nil {
				f.first = make(map[RegionID]uint64)
			}
			first = f.conn
			f.first[id] = first
		}
		f.cachedRegion = id
		f.cachedFirst = first
		f.cacheValid = true
	}
	return f.conn != 0 && f.cachedFirst == f.conn
}
