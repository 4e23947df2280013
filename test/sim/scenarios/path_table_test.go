package scenarios

import (
	"bytes"
	"errors"
	"hash/crc32"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/sim/world"
)

// directoryKind is a column of the table of commands and directories.
type directoryKind struct {
	hasKafka   bool   // the directory begins as Apache Kafka's
	hasNode    bool   // a node writes records to it
	isKilled   bool   // the newest records are only in the WAL
	isReleased bool   // the files of Apache Kafka are deleted
	isMoved    bool   // an operator has renamed the node's data within the volume
	path       string // what the operator names, if it is not the node's log.dirs
	// laterFile is a segment or the meta.properties that Apache Kafka writes after the node has started.
	laterFile string
}

var directoryKinds = map[string]directoryKind{
	"empty":               {},
	"chronik":             {hasNode: true},
	"killed":              {hasNode: true, isKilled: true},
	"formatted":           {hasNode: true, laterFile: "meta.properties"},
	"mixed":               {hasNode: true, laterFile: "jobs-0/" + segment.Log.Name(6)},
	"folder":              {hasNode: true, path: "/node1"},
	"kafka":               {hasKafka: true},
	"taken-over":          {hasKafka: true, hasNode: true, isKilled: true},
	"taken-over-data":     {hasKafka: true, hasNode: true, path: "/node1/data/chronik.data"},
	"taken-over-folder":   {hasKafka: true, hasNode: true, path: "/node1"},
	"taken-over-grown":    {hasKafka: true, hasNode: true, laterFile: "jobs-0/" + segment.Log.Name(6)},
	"taken-over-moved":    {hasKafka: true, hasNode: true, isMoved: true},
	"taken-over-released": {hasKafka: true, hasNode: true, isReleased: true},
}

// TestPathCommands crosses every command that takes a path with every kind of directory, stopped and running. In each
// cell the records stay readable, or the command has stated their loss and the operator has accepted it.
func TestPathCommands(t *testing.T) {
	t.Parallel()
	skipLongTest(t)
	for name, kind := range directoryKinds {
		for state, isRunning := range map[string]bool{"stopped": false, "running": true} {
			if isRunning && (!kind.hasNode || kind.isMoved) {
				continue // see TestPathCommandsBesideKafka
			}
			t.Run(name+"-"+state, func(t *testing.T) {
				t.Parallel()
				clitest.Run(t, 1, func(w *world.World) {
					column := &pathColumn{directoryKind: kind, w: w, isRunning: isRunning}
					column.create()
					rejected := column.runRows()
					if name == "chronik" && len(rejected) > 0 {
						w.Errorf("these commands need an entry in otherOperands: %q", rejected)
					}
				})
			})
		}
	}
}

// pathColumn runs all commands on one kind of directory.
type pathColumn struct {
	directoryKind
	isRunning bool

	w            *world.World
	cluster      *world.Cluster
	machine      *world.Machine
	work         *world.Machine // has the plans, the settings and the output of the commands
	disk         *vfstest.Mem   // the states in which each cell begins
	workDisk     *vfstest.Mem
	sums         map[string]uint32 // of the files as the cell has found them
	records      []string
	placeholders *strings.Replacer
	changes      int // how often a command has changed a file
}

const laterValue = "written-by-kafka"

func (c *pathColumn) exec(line string) world.Result {
	p := c.w.Start(world.Command{Line: c.placeholders.Replace(line)})
	defer time.AfterFunc(5*time.Second, p.Terminate).Stop() // a node runs until it is stopped
	return p.Wait()
}

// create builds the directory, and the plans that some commands need.
func (c *pathColumn) create() {
	c.cluster = newKafkaVolume(c.w, "kafka-share.zip")
	c.machine = c.cluster.Machines[0]
	archived := startNode(c.w, "chronik.archive.url="+world.ArchiveDir)
	archived.MustRun("produce jobs --create archived")
	c.w.Await(func() error { return c.w.Exec(world.Command{Line: "archive verify " + world.ArchiveDir}).Err() })
	archived.Stop()
	c.work = archived.Machines[0]
	c.work.Wipe()
	dir := c.machine.DataDir()
	if c.hasKafka || c.hasNode {
		c.records = strings.Fields("a b c d e f")
	}
	if !c.hasKafka {
		c.machine.Wipe()
		c.w.Must(c.machine.Disk().Mkdir(dir))
	}
	if c.path == "" {
		c.path = dir
	}
	pairs := []string{"{dir}", c.path, "{work}", "/node2", "{node}", c.cluster.Bootstrap()}
	c.placeholders = strings.NewReplacer(pairs...)
	repairID := "20260101T000000Z-00000000"
	if c.hasNode {
		repairID = c.writeRecords()
	}
	c.placeholders = strings.NewReplacer(append(pairs, "{repair}", repairID)...)
	loadFixture(c.w, "kafka-share.zip", "kafka", c.work.Disk(), "/node2/other")
	c.w.Must(vfs.WriteFile(c.work.Disk(), "/node2/server.properties", []byte("node.id=1\nlog.dirs="+c.path+"\n"+
		strings.Join(clitest.Settings, "\n"))))
	r := c.exec("wal truncate " + dir + " --partition jobs-0 --offset 4 --plan-out {work}/repair.json")
	if len(c.records) > 0 {
		c.w.Must(r.Err())
	}
	// This plan rebuilds the metadata of the broker whose files some of the directories have.
	loadFixture(c.w, "kafka-share.zip", "kafka", c.work.Disk(), "/node2/damaged")
	c.w.Must(vfs.RemoveAll(c.work.Disk(), "/node2/damaged/__cluster_metadata-0"))
	c.w.Must(c.exec("recover collect {work}/damaged --out {work}/survivor.json").Err())
	c.w.Must(c.exec("recover plan {work}/survivor.json --out {work}/recovery.json").Err())
	c.disk = c.machine.Disk().Kill()
	c.workDisk = c.work.Disk().Kill()
}

// writeRecords lets a node write records before and after a repair, and returns the ID of that repair.
func (c *pathColumn) writeRecords() (repairID string) {
	dir := c.machine.DataDir()
	c.w.Must(c.start())
	if !c.hasKafka {
		c.cluster.MustRun("produce jobs --create a b c d e f")
	}
	c.cluster.MustRun("produce jobs poison")
	c.cluster.Stop()
	repaired := c.exec("wal truncate " + dir + " --partition jobs-0 --offset 6-6 --apply --accept-loss 1")
	c.w.Must(repaired.Err())
	c.w.Must(c.start())
	c.cluster.MustRun("produce jobs g h")
	c.records = append(c.records, "g", "h")
	if c.isReleased {
		c.w.Must(c.exec("takeover release --yes " + dir).Err())
	}
	if c.isKilled {
		c.machine.Process().Kill()
	} else {
		c.cluster.Stop()
	}
	return regexp.MustCompile(`\d{8}T\d{6}Z-\w{8}`).FindString(repaired.Stdout)
}

func (c *pathColumn) start() error {
	c.cluster.Start()
	for end := time.Now().Add(waitLimit); !c.machine.IsReady(); time.Sleep(50 * time.Millisecond) {
		if !c.machine.IsRunning() || time.Now().After(end) {
			return errors.New(c.machine.Log())
		}
	}
	return nil
}

func (c *pathColumn) kill() {
	if c.machine.IsRunning() {
		c.machine.Process().Kill()
	}
}

// reset gives the next command a new copy of the directory.
func (c *pathColumn) reset() {
	c.kill()
	c.machine.SetDisk(c.disk.Kill())
	if c.isRunning {
		c.w.Must(c.start())
	}
	disk, dir := c.machine.Disk(), c.machine.DataDir()
	if c.laterFile != "" && !c.hasKafka {
		loadFixture(c.w, "kafka-share.zip", "kafka/meta.properties", disk, dir+"/meta.properties")
	}
	if c.hasLaterRecord() {
		b := batch.NewBuilder(batch.None)
		b.Append(1, nil, []byte(laterValue), nil)
		raw, err := b.Bytes(6, 0, -1, -1, -1)
		c.w.Must(errors.Join(err, vfs.MkdirAll(disk, dir+"/jobs-0"), vfs.WriteFile(disk, dir+"/"+c.laterFile, raw)))
	}
	if c.isMoved {
		c.w.Must(disk.Rename(dir+"/chronik.data", dir+"/saved"))
	}
	c.sums = c.sumFiles()
}

func (c *pathColumn) hasLaterRecord() bool { return strings.HasSuffix(c.laterFile, ".log") }

func (c *pathColumn) sumFiles() map[string]uint32 {
	sums := map[string]uint32{}
	for _, name := range c.machine.Disk().Files() {
		content, _ := c.machine.Disk().Bytes(name) // a running node may have removed the file
		sums[name] = crc32.ChecksumIEEE(content)
	}
	return sums
}

// runRows runs all cells of the column. It returns the commands that had only usage errors.
func (c *pathColumn) runRows() (rejected []string) {
	c.reset()
	hasRun := map[string]bool{}
	rows := listPathCommands()
	for _, row := range rows {
		code := c.runCell(row)
		hasRun[row.CommandPath()] = hasRun[row.CommandPath()] || code != exit.Usage
	}
	c.w.Logf("%d commands in %d rows; %d runs changed files", len(hasRun), len(rows), c.changes)
	if lost, why := c.findLost(); len(lost) > 0 {
		c.w.Errorf("the unchanged directory lacks %q: %s", lost, why)
	}
	maps.DeleteFunc(hasRun, func(_ string, ran bool) bool { return ran })
	return slices.Sorted(maps.Keys(hasRun))
}

var (
	lossToAccept = regexp.MustCompile(`--accept-loss (\d+|unknown)`)
	lossToAffirm = regexp.MustCompile(`up to (\d+) record`)
	planToApply  = regexp.MustCompile(`--apply \w+`)
)

// runCell runs a command without consent to any loss, and then with the consent that it asks for.
func (c *pathColumn) runCell(row pathCommand) (code int) {
	line := row.line
	if f := row.Flags().Lookup("apply"); f != nil && f.Value.Type() == "bool" {
		line += " --apply"
	}
	first := c.runLosing(line, "0")
	consent, stated := "", "0"
	if row.hasFlag("apply") && line == row.line {
		consent = " " + planToApply.FindString(first.Output())
	}
	if row.hasFlag("yes") {
		consent += " --yes"
		if m := lossToAffirm.FindStringSubmatch(first.Output()); m != nil {
			stated = m[1]
		}
	}
	if m := lossToAccept.FindStringSubmatch(first.Output()); m != nil && row.hasFlag("accept-loss") {
		// A conflict names the commands for both of its sides.
		own := regexp.MustCompile(row.CommandPath() + ` \S+ ` + lossToAccept.String())
		if own.MatchString(first.Output()) {
			m = own.FindStringSubmatch(first.Output())
		}
		consent += " --accept-loss " + m[1]
		stated = m[1]
	}
	if strings.TrimSpace(consent) != "" {
		return c.runLosing(line+consent, stated).Code
	}
	return first.Code
}

// runLosing runs a command that may lose the stated number of records.
func (c *pathColumn) runLosing(line, stated string) world.Result {
	c.work.SetDisk(c.workDisk.Kill())
	r := c.exec(line)
	if maps.Equal(c.sumFiles(), c.sums) {
		return r
	}
	c.changes++
	allowed, err := strconv.Atoi(stated)
	if err != nil {
		allowed = math.MaxInt
	}
	if r.Code != exit.Clean {
		allowed = 0
	}
	if lost, why := c.findLost(); len(lost) > allowed {
		c.w.Errorf("%s loses %q, and the accepted loss is %s:\n%s\n%s", line, lost, stated, r.Output(), why)
	}
	c.reset()
	return r
}

// findLost returns the records that a restarted node does not serve. It first separates the sides of a conflict, as an
// operator would.
func (c *pathColumn) findLost() (lost []string, why string) {
	c.kill()
	disk, dir := c.machine.Disk(), c.machine.DataDir()
	if c.hasLaterRecord() {
		if content, _ := disk.Bytes(dir + "/" + c.laterFile); !bytes.Contains(content, []byte(laterValue)) {
			lost = append(lost, laterValue)
		}
		c.w.Must(vfs.RemoveAll(disk, dir+"/"+c.laterFile))
	}
	if c.isMoved {
		c.w.Must(vfs.RemoveAll(disk, dir+"/chronik.data")) // a restore has created it
		if err := disk.Rename(dir+"/saved", dir+"/chronik.data"); err != nil {
			return c.records, err.Error()
		}
		// The command may have changed Kafka's files, so the operator chooses the node's side.
		release := "takeover release --yes " + dir + " "
		c.exec(release + lossToAccept.FindString(c.exec(release).Output()))
	}
	if err := c.start(); err != nil {
		return append(lost, c.records...), err.Error()
	}
	r := c.cluster.Run("consume jobs --until-end")
	for _, value := range c.records {
		if !slices.Contains(strings.Fields(r.Stdout), value) {
			lost = append(lost, value)
		}
	}
	return lost, r.Stderr
}
