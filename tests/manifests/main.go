// Validates the manifests in deploy/kubernetes with the Kubernetes libraries.
//
//	manifests OUT PATH...
//
// Each PATH is a file or a kustomization directory. Every object must have a known kind and no
// unknown fields, and every pod must meet the "restricted" Pod Security Standard. The rendered
// manifests are written to OUT, one file per PATH, for schema validation.
package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
)

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: manifests OUT PATH...")
		os.Exit(2)
	}
	checker, err := newChecker()
	for _, path := range os.Args[2:] {
		if err == nil {
			err = checker.path(os.Args[1], path)
		}
	}
	if err == nil && checker.pods == 0 {
		err = errors.New("the manifests contain no pod template")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "manifests:", err)
		os.Exit(1)
	}
	fmt.Printf("%d objects are valid, %d pod templates pass %q\n", checker.objects, checker.pods, api.LevelRestricted)
}

type checker struct {
	decoder       runtime.Decoder
	evaluator     policy.Evaluator
	objects, pods int
}

func newChecker() (*checker, error) {
	scheme := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{corev1.AddToScheme, appsv1.AddToScheme, policyv1.AddToScheme} {
		if err := add(scheme); err != nil {
			return nil, err
		}
	}
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	decoder := serializer.NewCodecFactory(scheme, serializer.EnableStrict).UniversalDeserializer()
	return &checker{decoder: decoder, evaluator: evaluator}, err
}

func (c *checker) path(out, path string) error {
	text, err := render(path)
	if err != nil {
		return err
	}
	name := strings.TrimSuffix(filepath.Base(path), ".yaml") + ".yaml"
	if err := os.WriteFile(filepath.Join(out, name), text, 0o644); err != nil {
		return err
	}
	documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(text)))
	for {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = c.document(document)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
}

// render returns what `kubectl apply` would send: the file, or the output of the kustomization.
func render(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil || !info.IsDir() {
		if err != nil {
			return nil, err
		}
		return os.ReadFile(path)
	}
	made, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), path)
	if err != nil {
		return nil, err
	}
	return made.AsYaml()
}

func (c *checker) document(text []byte) error {
	object, kind, err := c.decoder.Decode(text, nil, nil)
	if err != nil {
		return err
	}
	c.objects++
	set, ok := object.(*appsv1.StatefulSet)
	if !ok {
		return nil
	}
	c.pods++
	level := api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}
	template := &set.Spec.Template
	results := c.evaluator.EvaluatePod(level, &template.ObjectMeta, &template.Spec)
	if result := policy.AggregateCheckResults(results); !result.Allowed {
		return fmt.Errorf("%s %s: %s", kind.Kind, set.Name, result.ForbiddenDetail())
	}
	for key, value := range set.Spec.Selector.MatchLabels {
		if template.Labels[key] != value {
			return fmt.Errorf("%s %s does not select its own pods", kind.Kind, set.Name)
		}
	}
	return nil
}
