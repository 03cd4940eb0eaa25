// SPDX-License-Identifier: GPL-2.0
//! Each task has its own rights at home, and none has more than the job.

use crate::until;
use crate::Served;
use crate::NOBODY;
use pmig_relay::files::FileUser;
use pmig_relay::files::JobRights;
use pmig_sys::credentials::DAC_READ_SEARCH;
use pmig_sys::credentials::SETGID;
use pmig_sys::credentials::SETUID;

/// `acl FILE OTHERS USER` gives UID 7 other permissions than everyone else.
const ACL: &str = r#"acl() { python3 -ISc "
import os, struct
entries = (1, 7, -1), (2, $3, 7), (4, $2, -1), (16, 7, -1), (32, $2, -1)
os.setxattr('$1', 'system.posix_acl_access', struct.pack('I', 2) + b''.join(struct.pack('HHi', *entry) for entry in entries))"; }
"#;
const USER: &str = "setpriv --reuid 7 --regid 7 --clear-groups";
const READS_ALL: &str = "--inh-caps +dac_read_search --ambient-caps +dac_read_search";

fn limited(uid: u32, groups: &[u32], capabilities: u64) -> Served {
    let users = vec![FileUser {
        uid,
        gid: uid,
        groups: groups.to_vec(),
    }];
    Served::with(|setup| {
        (setup.uid, setup.view) = (
            uid,
            Some("install -d -m 700 -o 9 closed; echo secret >closed/file"),
        );
        setup.rights = Some(JobRights {
            users,
            capabilities,
        });
    })
}

#[test]
#[ignore = "needs root"]
fn each_task_of_roots_job_gets_the_answers_that_it_gets_at_home() {
    let rig = Served::with(|setup| setup.uid = 0);
    rig.at_home(&format!(
        "{ACL}mkdir open shut; install -d -m 1777 sticky; install -d -m 2777 -g 0 setgid
        for name in granted denied group private open/f shut/f sticky/f; do echo $name >$name; done
        acl granted 0 6; acl denied 6 0; acl open 0 7; acl shut 7 0; chown 9:8 group private; chmod 660 group; chmod 600 private
        install -m 711 /bin/true hidden; install -m 744 /bin/true owners"
    ));
    let calls = "exec 2>&1; cat granted denied group private open/f shut/f; stat -c %n open/f shut/f; ls open shut
        for f in granted denied group private; do test -w $f; echo $?; true >>$f; done; ./hidden; ./owners; head -c0 hidden
        for d in open shut sticky setgid; do touch $d/new; stat -c %u:%g $d/new; rm $d/new; done
        mv sticky/f sticky/g && mv sticky/g sticky/f; chmod 600 private; true";
    // Root comes first, and fills the caches.
    for task in [
        "",
        USER,
        "setpriv --reuid 10 --regid 10 --groups 8",
        &format!("{USER} {READS_ALL}"),
        "setpriv --bounding-set -all",
        &format!("{USER} unshare -r"),
    ] {
        let [away, home] =
            ["$A", "$H"].map(|top| rig.run(&format!("cd {top}; {task} sh -c '{calls}'")));
        assert_eq!(away, home, "{task}");
        assert!(task != USER || away.starts_with("granted\ncat: denied: Permission denied\n"));
    }
}

#[test]
#[ignore = "needs root"]
fn a_new_acl_holds_for_the_next_open_and_soon_for_cached_entries() {
    let rig = Served::with(|setup| setup.uid = 0);
    rig.at_home("mkdir d; echo text >d/f");
    let attempt = |command| rig.run(&format!("{USER} {command} d/f || echo denied"));
    assert_eq!(attempt("cat"), "text\n");
    rig.at_home(&format!("{ACL}acl d 5 0"));
    assert_eq!(attempt("cat"), "denied\n");
    assert_eq!(rig.run("cat d/f"), "text\n");
    until(|| attempt("stat") == "denied\n");
}

#[test]
#[ignore = "needs root"]
fn a_task_works_in_an_inherited_directory_below_one_that_it_cannot_search() {
    let rig = Served::with(|setup| setup.uid = 0);
    let script = format!("mkdir -m 700 a; mkdir -m 777 a/b; cd a/b; {USER} sh -ec 'mkdir c; echo text >c/f; mv c/f g; cat g; /bin/pwd -P' | sed 's|.*/away||'");
    assert_eq!(rig.run(&script), "text\n/a/b\n");
}

#[test]
#[ignore = "needs root"]
fn acls_hold_for_what_home_adds_to_the_operating_system() {
    let view = Served::with(|setup| {
        (setup.uid, setup.view) = (
            0,
            Some("mkdir etc; cd etc; echo 1 >granted; echo 2 >denied"),
        )
    });
    view.at_home(&format!("{ACL}acl etc/granted 0 4; acl etc/denied 4 0"));
    let script = format!("cd /etc; cat granted denied; {USER} cat granted denied || true");
    assert_eq!(view.run(&script), "1\n2\n1\n");
    view.link.cut();
    assert_eq!(view.run(&format!("{USER} id -u")), "7\n");
}

#[test]
#[ignore = "needs root"]
fn no_task_gets_rights_that_the_job_could_not_have_even_after_a_reboot() {
    let script = "cat closed/file || echo denied; setpriv --reuid 9 --regid 9 --clear-groups cat closed/file || echo denied";
    for (uid, capabilities, expected) in [
        (NOBODY, 0, "denied\ndenied\n"),
        (0, 0, "denied\ndenied\n"),
        (0, SETUID | SETGID, "denied\nsecret\n"),
    ] {
        let mut view = limited(uid, &[], capabilities);
        assert_eq!(view.run(script), expected);
        view.0.reboot(|| ());
        assert_eq!(view.run(script), expected);
    }
}

#[test]
#[ignore = "needs root"]
fn a_capability_of_a_users_job_counts_only_for_the_tasks_that_have_it() {
    let view = limited(NOBODY, &[], DAC_READ_SEARCH);
    let user = format!("setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups");
    let script = format!("{user} {READS_ALL} cat closed/file; {user} stat closed/file || {user} unshare -r cat closed/file || echo denied");
    assert_eq!(view.run(&script), "secret\ndenied\n");
}

#[test]
#[ignore = "needs root"]
fn a_new_file_has_the_group_that_its_creator_has_chosen_among_his_own() {
    let view = limited(NOBODY, &[8], 0);
    let script = format!("for gid in 8 9; do setpriv --reuid {NOBODY} --regid $gid --groups 8,{NOBODY} touch $gid; done; stat -c %g 8 9");
    assert_eq!(view.run(&script), format!("8\n{NOBODY}\n"));
}

#[test]
#[ignore = "needs root"]
fn a_user_executes_and_writes_the_programs_of_others_as_at_home() {
    let rig = Served::new();
    rig.at_home("install -m 744 /bin/true owners; install -m 4777 /bin/true setuid");
    assert_eq!(
        rig.run("./owners || echo $?; echo 1<>setuid; stat -c %a $H/setuid"),
        "126\n777\n"
    );
}

#[test]
#[ignore = "needs root"]
fn a_closed_directory_denies_its_cached_entries_but_no_call_from_within() {
    let rig = Served::new();
    let script = "
os.makedirs('a/b'); top = os.getcwd(); open('a/b/f', 'w').close(); os.chdir('a/b')
held, here = os.open('f', os.O_RDWR), os.open('.', os.O_RDONLY); subprocess.check_call(['cp', '/bin/true', '.'])
def grown():
    with open(home, 'a', closefd=False) as file: file.write('x')
    assert open('f').read() == 'x'
home = os.open(H + '/a/b/f', os.O_WRONLY)
for call in '''open(top + '/a/b/f'); open('absent'); os.stat('absent'); grown(); open('new', 'x'); open('f', 'w'); os.mkdir('d')
os.rename('new', 'd/new'); os.link('f', 'g'); os.symlink('f', 's'); open('s'); os.truncate('f', 1); os.chmod('f', 0o600)
os.utime('f'); os.fchmod(held, 0o644); os.fchmod(here, 0o755); os.ftruncate(held, 0); os.unlink('g'); os.listdir()
os.open('.', os.O_TMPFILE | os.O_RDWR); subprocess.check_call('./true'); os.getcwd()'''.replace('\\n', '; ').split('; '):
    os.chmod(H + '/a', 0o700); os.close(os.open(top + '/a/b/f', os.O_RDONLY)); os.chmod(H + '/a', 0)
    if error := fails(lambda: eval(call)): print(call, error)";
    assert_eq!(
        rig.python(script),
        "open(top + '/a/b/f') EACCES\nopen('absent') ENOENT\nos.stat('absent') ENOENT\n"
    );
}
