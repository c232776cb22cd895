// Package record defines the single format that an operation has in the sender's ring, on the wire
// and in the log. A receiver writes the ring bytes to its log unchanged, except for the header
// fields that are assigned at delivery.
//
//	offset    size  field        meaning
//	     0       4  magic        "dfsR" full, "dfsH" metadata-only, "dfsG" reclaimed
//	     4       4  crc          CRC-32C from byte 8 to the end of the operation
//	     8       8  version      assigned at delivery; 0 in a ring
//	    16       8  timestamp    ring: the sender's clock; log: assigned at delivery
//	    24       8  position     ring: the sender's slot; log: the record's own LSN
//	    32       4  origin       node that sent the operation
//	    36       4  incarnation  incarnation of that node
//	    40       8  counter      sequence number within that incarnation, from 1
//	    48       4  opLen        length of the operation in bytes
//	    52       4  dataLen      length of the data in bytes
//	    56       2  subgroup     subgroup that the operation belongs to
//	    58       1  kind         Op, Pad, View, Mark or Copy
//	    59       1  format       2
//	    60       4  durable      ring: 1 if the data is relayed; log: distance back to the
//	                             durable LSN at append time, in 64-byte units, saturating
//	    64     4*n  checksums    CRC-32C of each 4096-byte data block (the last may be shorter)
//	         opLen  operation    zero-padded to a multiple of 64
//	       dataLen  data         zero-padded to a multiple of 64
//
// All integers are little-endian. Records and their data start and end on multiples of 64 bytes.
// Because each block has its own checksum, a 4 KiB read verifies one or two blocks, not the whole
// record.
//
// The header, checksums and operation together are the record's metadata. A node that lacks the
// data or space for it logs a metadata-only record, which ends where the data would begin but
// retains dataLen and the checksums. If the node obtains the data later, it appends a Copy. A
// reclaimed record is a metadata-only Op or Copy whose data was garbage-collected; only its magic
// differs.
//
// Invariants
//
//	R1  Parse accepts only a record that fits its buffer and matches its metadata checksum. It never
//	    panics and never sizes an allocation by a length from its input.
//	R2  Data is returned only after its checksums are verified. The exception is Data, which is for
//	    callers that built the record.
//	R3  Finish changes nothing that the data checksums cover, so only the sender computes them.
//	R4  Apart from the magic, a metadata-only record has the same metadata as the full record, so it
//	    can verify data fetched from another node.
//	R5  Data that one node has reclaimed is never read again on any node: no replica considers it
//	    missing or tries to fetch it.
//	R6  An erased block or range matches its checksum but is not file contents: readers check for
//	    the Tombstone.
package record
