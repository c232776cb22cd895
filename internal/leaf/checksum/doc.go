// Package checksum has the checksum that stays with the data of files and streams for life.
//
// The checksums of a log record or of an object of a backup show that the bytes are those that were stored there.
// They cannot show that a move or an upload has stored the right bytes. So each row that refers to data also has a
// Sum, which comes from the record that first carried the data. Whoever copies the row copies the Sum.
//
// An overwrite or a partial copy leaves a row with only a part of its data. A state machine cannot read data, so
// that row keeps the checksum of the whole, and notes how many bytes the whole has before and after the part. These
// margins may become garbage. The checksum stays valid all the same, because a log erases bytes without changing
// their CRC, and no erased range crosses the end of a margin:
//
//	record    | other data |  Before  |  the row's data  |  After  | other data |
//	                       <------------------ CRC ---------------->
//
// An upload leaves the margins behind, since they may have been purged. It first narrows the Sum to the row's data,
// in a way that keeps a mismatch. So does a move that cannot take the margins along.
package checksum
