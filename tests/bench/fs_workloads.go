package bench

// workload is one access pattern of the filesystem benchmark.
type workload struct {
	name, unit string
	needs      []string // workloads that prepare the files for this one
	fn         func(r *run) error
}

const (
	mebibytes = "MiB/s"
	perSecond = "/s"
)

// Names of two workloads. ParallelDD bypasses the filesystem, and is the limit for SequentialWrite
// with three replicas on one disk.
const (
	SequentialWrite = "sequential write + fsync"
	ParallelDD      = "three parallel dd conv=fsync on the disk"
)

// ofSnapshot ends the names of the workloads that only dfs can run. They run only if they are asked for.
const ofSnapshot = " of a snapshot"

// workloads lists all workloads in execution order. Later ones use the files of earlier ones.
var workloads = []workload{
	{SequentialWrite, mebibytes, nil, seqWrite},
	{ParallelDD, mebibytes, nil, parallelDD},
	{"cold sequential read", mebibytes, []string{SequentialWrite}, seqReadCold},
	{"warm sequential read", mebibytes, []string{SequentialWrite}, seqReadWarm},
	{"4 KiB random write + fsync", perSecond, []string{SequentialWrite}, randomWriteSync},
	{"4 KiB append + fsync", perSecond, nil, appendSync},
	{"overwrite 4 KiB + fsync every 100", perSecond, nil, overwriteRecord},
	{"4 KiB random writes + one fsync", perSecond, []string{SequentialWrite}, randomWrite},
	{"4 KiB sequential writes + one fsync", perSecond, nil, smallWrites},
	{"cold 4 KiB random read", perSecond, []string{SequentialWrite}, randomRead},
	{"create + write 4 KiB + close", perSecond, nil, createSerial},
	{"isolated create + write + close", perSecond, nil, createIsolated},
	{"create by 4 threads", perSecond, nil, createParallel},
	{"create beside a large write", perSecond, nil, createDuringLargeWrite},
	{"stat", perSecond, []string{"create + write 4 KiB + close"}, statAll},
	{"read 4 KiB files", perSecond, []string{"create + write 4 KiB + close"}, readSmall},
	{"first read of 4 KiB files", perSecond, nil, readSmallOther},
	{"rename", perSecond, []string{"create + write 4 KiB + close"}, renameSmall},
	{"rename after another mount has read", perSecond, nil, renameAfterRead},
	{"unlink", perSecond, []string{"create + write 4 KiB + close", "rename"}, unlinkAll},
	{"rename by 4 threads", perSecond, []string{"create by 4 threads"}, renameParallel},
	{"unlink by 4 threads", perSecond, []string{"create by 4 threads", "rename by 4 threads"}, unlinkParallel},
	{"mkdir", perSecond, nil, mkdirAll},
	{"write a tree", perSecond, nil, writeTree},
	{"read a tree", perSecond, []string{"write a tree"}, readTree},
	{"remove a tree", perSecond, []string{"write a tree"}, removeTree},
	{"untar", perSecond, nil, untar},
	{"cold tar", perSecond, []string{"untar"}, tarLive(true)},
	{"warm tar", perSecond, []string{"untar"}, tarLive(false)},
	{"cold tar" + ofSnapshot, perSecond, []string{"untar"}, tarSnapshot(true)},
	{"warm tar" + ofSnapshot, perSecond, []string{"untar"}, tarSnapshot(false)},
	{"sync DIR after untar", perSecond, []string{"untar"}, syncAfterUntar()},
	{"sync -f after untar", perSecond, []string{"untar"}, syncAfterUntar("-f")},
	{"git clone", perSecond, nil, gitClone},
	{"git status", perSecond, []string{"git clone"}, gitStatus},
	{"rm -rf", perSecond, []string{"untar"}, removeUntarred},
	{"first grep -r", perSecond, nil, firstGrep},
	{"untar + rm -rf beside 8 busy loops", perSecond, nil, untarAndRemoveWhenBusy},
	{"cp + mv for each file", perSecond, nil, copyAndMove},
	{"open + write 4 KiB + close of one file", perSecond, nil, rewrite},
	{"two mounts in one directory", perSecond, nil, shareDirectory},
	{"close to seen on another mount", perSecond, nil, closeToVisible},
	{"ping-pong between two mounts", perSecond, nil, pingPong},
	{"shared 1 MiB blocks", mebibytes, nil, sharedBlocks},
	{"shared 4 KiB records", perSecond, nil, sharedRecords},
	{"followed log", perSecond, nil, followedLog},
	{"three writers", mebibytes, nil, threeWriters},
	{"untar beside a large copy", perSecond, nil, untarBesideCopy(false)},
	{"large copy beside untar", mebibytes, nil, untarBesideCopy(true)},
	{"mkdir beside 24 writers", perSecond, nil, mkdirBesideWriters},
}
