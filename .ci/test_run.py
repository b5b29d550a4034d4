"""Tests `.ci/run` on a tiny project with planted faults: what is unchanged is not compiled, and a stale build never passes."""

import os
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

GOOD = "pub const ANSWER: u8 = 42;\n"
# Of the same length. It fails to compile.
FAULT = "pub const ANSWER: u8 = -2;\n"
FILES = {
    "Cargo.toml": '[package]\nname = "tiny"\nversion = "1.0.0"\nedition = "2024"\n',
    "Cargo.lock": 'version = 4\n\n[[package]]\nname = "tiny"\nversion = "1.0.0"\n',
    "src/lib.rs": "pub mod answer;\n",
    "src/answer.rs": GOOD,
    "tests/templates.rs": "",
}
# The step `build` fits only the real project.
LINKS_STEP_BUILDS = {"tests/guides/links": "#!/bin/sh\nexec cargo build\n"}
# Steps, and the same command as a developer would run it in the clone.
STEPS = {
    "release": "cargo build --release",
    "lint": "cargo clippy --workspace --all-targets -- -D warnings",
}


class RunTest(unittest.TestCase):
    def setUp(self):
        self.folder = Path(tempfile.mkdtemp(prefix="ci test "))
        self.addCleanup(shutil.rmtree, self.folder)
        target = str(self.folder / "target")
        kept = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"]
        self.environment = {name: os.environ[name] for name in kept if name in os.environ}
        self.environment |= {"XDG_CACHE_HOME": str(self.folder), "CI_TARGET": target, "CARGO_TARGET_DIR": target}

    def clone(self, changes=None):
        clone = Path(tempfile.mkdtemp(dir=self.folder))
        shutil.copytree(Path(__file__).parent, clone / ".ci")
        for name, text in (FILES | (changes or {})).items():
            if text is None:
                continue
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            (clone / name).write_text(text)
            if text.startswith("#!"):
                (clone / name).chmod(0o755)
        self.expect(0, clone, "git init")
        return clone

    def clone_with_step(self, script):
        """A clone whose step `links` is the script, and a pipe with its output that ends with its last process."""
        alive = self.folder / "alive"
        os.mkfifo(alive)
        clone = self.clone({"tests/guides/links": f"#!/bin/sh\nexec >'{alive}'\n{script}\n"})
        return clone, alive

    def start(self, clone, command):
        pipe = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen(command.split(), cwd=clone, env=self.environment, **pipe)

    def expect(self, code, clone, command):
        process = self.start(clone, command)
        output, _ = process.communicate(timeout=120)
        self.assertEqual(process.returncode, code, output)
        return output

    def test_a_fresh_clone_compiles_nothing(self):
        self.assertIn("Compiling tiny", self.expect(0, self.clone(), ".ci/run release"))
        output = self.expect(0, self.clone(), ".ci/run release")
        self.assertNotIn("Compiling", output)
        self.assertRegex(output, r"\d+ +\d+  release\n\nCI passed in ")

    def test_a_ci_service_uses_the_builds_of_a_developers_run(self):
        clone = self.clone(LINKS_STEP_BUILDS)
        self.assertIn("Compiling tiny", self.expect(0, clone, ".ci/run links"))
        self.assertNotIn("Compiling", self.expect(0, clone, "env CI=true .ci/run links"))

    def test_a_fault_in_a_file_with_an_old_time_fails(self):
        clone = self.clone()
        answer = clone / "src/answer.rs"
        os.utime(answer, (1, 1))
        self.expect(0, clone, ".ci/run release")

        answer.write_text(FAULT)
        os.utime(answer, (1, 1))
        self.assertRegex(self.expect(1, clone, ".ci/run release"), r"(?s)==== summary.*E0600.*CI failed after .*: release")

    def test_a_deleted_file_fails(self):
        clone = self.clone()
        self.expect(0, clone, ".ci/run release")
        (clone / "src/answer.rs").unlink()
        self.assertIn("E0583", self.expect(1, clone, ".ci/run release"))

    def test_a_newer_build_of_another_clone_hides_no_fault(self):
        faulty = self.clone({"src/answer.rs": FAULT})
        for step, command in STEPS.items():
            with self.subTest(step):
                self.expect(1, faulty, f".ci/run {step}")
                self.expect(0, self.clone(), command)
                self.assertIn("E0600", self.expect(1, faulty, f".ci/run {step}"))

    def test_lint_reads_the_settings_of_a_package(self):
        member = {
            "Cargo.toml": FILES["Cargo.toml"] + '[workspace]\nmembers = ["unit"]\n',
            "Cargo.lock": FILES["Cargo.lock"] + '\n[[package]]\nname = "unit"\nversion = "1.0.0"\n',
            "unit/Cargo.toml": FILES["Cargo.toml"].replace("tiny", "unit"),
            "unit/clippy.toml": 'disallowed-methods = ["std::process::id"]\n',
            "unit/src/lib.rs": "pub fn id() -> u32 { std::process::id() }\n",
        }
        self.expect(0, self.clone(member | {"unit/clippy.toml": None}), ".ci/run lint")
        self.assertIn("disallowed method", self.expect(1, self.clone(member), ".ci/run lint"))

    def test_lint_applies_new_settings_to_a_build_script(self):
        script = {"build.rs": 'fn main() { println!("{}", std::process::id()) }\n'}
        settings = {"clippy.toml": 'disallowed-methods = ["std::process::id"]\n'}
        self.expect(0, self.clone(script), ".ci/run lint")
        self.assertIn("disallowed method", self.expect(1, self.clone(script | settings), ".ci/run lint"))

    def test_lint_finds_a_fault_in_each_kind_of_target(self):
        # Only Clippy objects to it.
        function = "fn main() { return; }\n"
        cases = {
            "library": ("src/lib.rs", f"pub {function}", "needless_return"),
            "unit test": ("src/lib.rs", f"#[test] {function}", "needless_return"),
            "program": ("src/main.rs", function, "needless_return"),
            "system test": ("tests/templates.rs", f"#[test] {function}", "needless_return"),
            "build script": ("build.rs", function, "needless_return"),
            "comment": ("src/lib.rs", "/// See [`missing`].\nconst _PRIVATE: u8 = 0;\n", "unresolved link"),
        }
        for kind, (file, text, message) in cases.items():
            with self.subTest(kind):
                self.expect(0, self.clone(), ".ci/run lint")
                self.assertIn(message, self.expect(1, self.clone({file: text}), ".ci/run lint"))

    def test_lint_uses_the_built_dependencies_and_keeps_the_program(self):
        manifest = FILES["Cargo.toml"] + '[dependencies]\nother.path = "other"\n[workspace]\nexclude = ["other"]\n'
        lock = 'dependencies = ["other"]\n\n[[package]]\nname = "other"\nversion = "1.0.0"\n'
        with_dependency = {
            "Cargo.toml": manifest,
            "Cargo.lock": FILES["Cargo.lock"] + lock,
            "other/Cargo.toml": FILES["Cargo.toml"].replace("tiny", "other"),
            "other/src/lib.rs": GOOD,
            "src/main.rs": 'fn main() { print!("{} {}", tiny::answer::ANSWER, other::ANSWER) }\n',
        }
        clone = self.clone(with_dependency | LINKS_STEP_BUILDS)

        self.assertIn("other v1.0.0", self.expect(0, clone, ".ci/run links"))
        self.assertNotIn("other v1.0.0", self.expect(0, clone, ".ci/run lint"))
        self.assertEqual(subprocess.check_output([self.folder / "target/debug/tiny"], text=True), "42 42")

    def test_a_build_from_the_future_is_refused(self):
        self.expect(0, self.clone(), ".ci/run release")
        tomorrow = time.time() + 86_400
        for path in (self.folder / "target").rglob("*"):
            os.utime(path, (tomorrow, tomorrow))
        self.assertIn("newer than the clock", self.expect(1, self.clone({"src/answer.rs": FAULT}), ".ci/run release"))

    def test_the_steps_end_with_the_run(self):
        clone, alive = self.clone_with_step("timeout 60 sh -c 'sleep 50 && echo survived'")

        for ending in (signal.SIGINT, signal.SIGKILL):
            with self.subTest(ending), self.start(clone, ".ci/run links") as run, alive.open() as step:
                run.send_signal(ending)
                self.assertEqual(step.read(), "")
                self.assertNotEqual(run.wait(), 0)
                self.assertNotIn("CI passed", run.stdout.read())

    def test_a_step_may_clean_up_and_what_is_left_is_killed(self):
        # One process starts after the signal was sent, and one ignores it.
        clone, alive = self.clone_with_step("""
            trap 'sleep 1 && echo cleaned up; (sleep 50 && echo the late one survived) & exit' TERM
            (trap '' TERM; echo ready; sleep 50 && echo the one that ignores it survived) &
            wait
        """)

        with self.start(clone, ".ci/run links") as run, alive.open() as step:
            self.assertEqual(step.readline(), "ready\n")
            run.send_signal(signal.SIGKILL)
            self.assertEqual(step.read(), "cleaned up\n")
