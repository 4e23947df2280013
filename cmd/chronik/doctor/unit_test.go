package doctor

import (
	"cmp"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

func TestUnitRestrictions(t *testing.T) {
	packaged, err := vfs.ReadFile(vfs.OS, "../packaging/"+unitName, maxUnitBytes)
	if err != nil {
		t.Fatal(err)
	}
	const lowPort, otherDir = "listeners=PLAINTEXT://:443", "log.dirs=/data/chronik"
	for _, c := range []struct {
		setting, dropIn, want string
		wantErr               error
		firstFreePort         int
	}{
		{},
		{setting: lowPort, wantErr: errPrivilegedPort, want: ":443"},
		{setting: lowPort, firstFreePort: 443},
		{setting: lowPort, dropIn: "AmbientCapabilities = CAP_CHOWN cap_net_bind_service"},
		{setting: lowPort, dropIn: "#AmbientCapabilities=CAP_NET_BIND_SERVICE", wantErr: errPrivilegedPort},
		{
			setting: lowPort, dropIn: "AmbientCapabilities=CAP_NET_BIND_SERVICE\nAmbientCapabilities=",
			wantErr: errPrivilegedPort,
		},
		{setting: otherDir, want: "ReadWritePaths=/data/chronik"},
		{setting: otherDir, dropIn: "ReadWritePaths=/data/chronik2", want: "ReadWritePaths=/data/chronik"},
		{setting: otherDir, dropIn: "ReadWritePaths=/backup \\\n  -/data/"},
		{setting: otherDir, dropIn: "ProtectSystem=full"},
		{setting: "chronik.audit.file=/var/log/chronik/audit.log", want: "ReadWritePaths=/var/log/chronik"},
		{setting: "chronik.audit.file=/var/log/chronik/audit.log", dropIn: "LogsDirectory=chronik"},
		{setting: "chronik.admin.token.file=/home/ops/token", want: "hides /home/ops/token"},
		{setting: "chronik.admin.token.file=/home/ops/token", dropIn: "ProtectHome=read-only"},
	} {
		fsys := vfstest.NewMem(1)
		for name, text := range map[string]string{
			"/usr/lib/systemd/system/chronik.service":             string(packaged),
			"/etc/systemd/system/chronik.service.d/override.conf": "[Service]\n" + c.dropIn,
			"/server.properties":                                  "log.dirs=/var/lib/chronik\n" + c.setting,
		} {
			if err := writeWithParents(fsys, name, text); err != nil {
				t.Fatal(err)
			}
		}
		settings, err := config.ReadNodeFiles(fsys, "/server.properties")
		if err != nil {
			t.Fatal(err)
		}
		var check startupCheck
		check.checkUnit(readUnit(fsys), settings.Config, cmp.Or(c.firstFreePort, 1024))
		var got error
		for _, o := range check.Obstacles {
			got = errors.Join(got, o.Err)
		}
		if c.wantErr != nil && !errors.Is(got, c.wantErr) {
			t.Errorf("with %s and the drop-in %q, checkUnit reports %v, want %q", c.setting, c.dropIn, got, c.wantErr)
		}
		if c.want != "" && (got == nil || !strings.Contains(got.Error(), c.want)) {
			t.Errorf("with %s and the drop-in %q, checkUnit reports %v, want %q in it",
				c.setting, c.dropIn, got, c.want)
		}
		if c.wantErr == nil && c.want == "" && got != nil {
			t.Errorf("with %s and the drop-in %q, checkUnit reports %v, want no obstacle", c.setting, c.dropIn, got)
		}
	}
}

func writeWithParents(fsys vfs.FS, name, text string) error {
	if err := vfs.MkdirAll(fsys, filepath.Dir(name)); err != nil {
		return err
	}
	return vfs.WriteFile(fsys, name, []byte(text))
}
