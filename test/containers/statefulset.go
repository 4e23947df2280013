//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

const (
	release   = "events"
	namespace = "test"
	// assignedID is the user and the group of a pod that names none.
	assignedID = 1000650000
)

// manifest has the fields of the chart's objects that the scenarios use.
type manifest struct {
	Kind     string
	Metadata struct{ Name string }
	Data     map[string]string
	Spec     struct {
		PublishNotReadyAddresses         bool
		Replicas                         int
		ServiceName, PodManagementPolicy string
		Template                         struct {
			Metadata struct{ Annotations map[string]string }
			Spec     podSpec
		}
	}
}

type podSpec struct {
	SecurityContext struct{ RunAsUser, RunAsGroup, FSGroup int }
	Containers      []struct {
		Args []string
		Env  []struct {
			Name, Value string
			ValueFrom   struct{ FieldRef struct{ FieldPath string } }
		}
		Ports []struct {
			Name          string
			ContainerPort int
		}
		LivenessProbe, ReadinessProbe httpProbe
		Resources                     struct{ Limits struct{ Memory string } }
		VolumeMounts                  []struct{ Name, MountPath string }
	}
	Volumes []struct {
		Name      string
		ConfigMap *struct{ Name string }
		Secret    *struct{ SecretName string }
	}
}

type httpProbe struct {
	HTTPGet                       struct{ Port, Path string }
	PeriodSeconds, TimeoutSeconds int
}

// statefulSet runs the pods of the rendered chart.
type statefulSet struct {
	*engine
	manifest
	dir     string                       // holds the volumes
	objects map[string]map[string]string // the data of ConfigMaps and Secrets, by name
}

// render renders the chart, as `helm install` or `helm upgrade` does.
func (s *statefulSet) render(values ...string) error {
	text, err := output("helm", append([]string{"template", release, chartDir, "--namespace", namespace}, values...)...)
	if err != nil {
		return err
	}
	published := map[string]bool{}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		// Package json matches the names of fields without regard to case, which package yaml does not.
		var tree any
		var m manifest
		if err := decoder.Decode(&tree); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		if text, err := json.Marshal(tree); err != nil || json.Unmarshal(text, &m) != nil {
			return fmt.Errorf("the chart renders an object of an unexpected form: %v", tree)
		}
		switch m.Kind {
		case "StatefulSet":
			s.manifest = m
		case "ConfigMap":
			s.objects[m.Metadata.Name] = m.Data
		case "Service":
			published[m.Metadata.Name] = m.Spec.PublishNotReadyAddresses
		}
	}
	// OpenShift assigns an ID from the range of the namespace, for which the image has no user.
	if ids := &s.Spec.Template.Spec.SecurityContext; ids.RunAsUser+ids.RunAsGroup+ids.FSGroup == 0 {
		ids.RunAsUser, ids.RunAsGroup, ids.FSGroup = assignedID, assignedID, assignedID
	}
	// The scenarios start pods and publish their names without waiting until they are ready.
	if !published[s.Spec.ServiceName] || s.Spec.PodManagementPolicy != "Parallel" {
		return errors.New("the pods cannot find each other before they are ready")
	}
	return nil
}

func (s *statefulSet) hostname(ordinal int) string {
	return fmt.Sprintf("%s-%d", s.Metadata.Name, ordinal)
}

func (s *statefulSet) dnsName(ordinal int) string {
	return fmt.Sprintf("%s.%s.%s.svc.cluster.local", s.hostname(ordinal), s.Spec.ServiceName, namespace)
}

func (s *statefulSet) pod(ordinal int) *container { return s.running[s.hostname(ordinal)] }

func (s *statefulSet) volume(name string, ordinal int) string {
	return filepath.Join(s.dir, name+"-"+s.hostname(ordinal))
}

// startPod starts a pod, and waits until its liveness probe succeeds.
func (s *statefulSet) startPod(ordinal int) error {
	pod := &s.Spec.Template.Spec
	c := &pod.Containers[0]
	want := spec{
		Hostname: s.hostname(ordinal), DNSName: s.dnsName(ordinal), Args: slices.Concat(s.image.entrypoint, c.Args),
		UID: pod.SecurityContext.RunAsUser, GID: pod.SecurityContext.RunAsGroup, Mounts: map[string]string{},
	}
	var references []string // a value may refer to the variables before it
	for _, v := range c.Env {
		v.Value = strings.NewReplacer(references...).Replace(v.Value)
		if v.ValueFrom.FieldRef.FieldPath == "metadata.name" {
			v.Value = want.Hostname
		}
		references = append(references, "$("+v.Name+")", v.Value)
		want.Env = append(want.Env, v.Name+"="+v.Value)
	}
	want.Env = overrideEnv(s.image.env, want.Env)
	if _, err := fmt.Sscanf(c.Resources.Limits.Memory, "%dMi", &want.MemoryBytes); err != nil {
		return fmt.Errorf("the memory limit: %w", err)
	}
	want.MemoryBytes <<= 20
	for _, mount := range c.VolumeMounts {
		want.Mounts[mount.MountPath] = s.volume(mount.Name, ordinal)
		if err := s.prepareVolume(mount.Name, want.Mounts[mount.MountPath]); err != nil {
			return err
		}
	}
	if _, err := s.start(want); err != nil {
		return err
	}
	return await(want.Hostname+" to be live", 50*time.Millisecond, func() error {
		return s.probe(ordinal, c.LivenessProbe)
	})
}

// prepareVolume fills a volume from a ConfigMap or a Secret. Any other is a disk with a new file system.
func (s *statefulSet) prepareVolume(name, dir string) error {
	group := s.Spec.Template.Spec.SecurityContext.FSGroup
	if err := runLines(fmt.Sprintf("install -d -g %d -m 2775 %s", group, dir)); err != nil {
		return err
	}
	for _, v := range s.Spec.Template.Spec.Volumes {
		if v.Name != name {
			continue
		}
		var files map[string]string
		if v.ConfigMap != nil {
			files = s.objects[v.ConfigMap.Name]
		} else {
			files = s.objects[v.Secret.SecretName]
		}
		for file, content := range files {
			// The kubelet also replaces a file atomically.
			name := filepath.Join(dir, file)
			err := errors.Join(os.WriteFile(name+".new", []byte(content), 0o440), os.Rename(name+".new", name))
			if err != nil {
				return err
			}
		}
		return nil
	}
	return os.MkdirAll(filepath.Join(dir, "lost+found"), 0o700)
}

func (s *statefulSet) probe(ordinal int, p httpProbe) error {
	for _, port := range s.Spec.Template.Spec.Containers[0].Ports {
		if port.Name != p.HTTPGet.Port {
			continue
		}
		client := http.Client{
			Timeout: time.Duration(p.TimeoutSeconds) * time.Second, Transport: &http.Transport{DisableKeepAlives: true},
		}
		url := fmt.Sprintf("http://%s:%d%s", s.pod(ordinal).Address, port.ContainerPort, p.HTTPGet.Path)
		resp, err := client.Get(url)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
			return errors.Join(err, fmt.Errorf("%s: %s", resp.Status, body))
		}
		return nil
	}
	return fmt.Errorf("the container has no port %s", p.HTTPGet.Port)
}

// awaitReady waits for the readiness probes of pods. It probes far more often than the kubelet, so that it also sees a
// short period in which a probe succeeds too early.
func (s *statefulSet) awaitReady(ordinals ...int) error {
	for _, ordinal := range ordinals {
		if err := await(s.hostname(ordinal)+" to be ready", 20*time.Millisecond, func() error {
			return s.probe(ordinal, s.Spec.Template.Spec.Containers[0].ReadinessProbe)
		}); err != nil {
			return err
		}
	}
	return nil
}
