use super::*;

fn features(first: u32, kvm: u32, address_bits: u8) -> CpuFeatures {
    let mut words = LEVEL_3;
    words[0] |= first;
    words[12] = kvm;
    CpuFeatures { words, address_bits, ..CpuFeatures::default() }
}

fn later(words: [u32; LATER_WORDS_COUNT], arch_capabilities: u64) -> CpuFeatures {
    CpuFeatures { later: LaterFeatures { words, arch_capabilities }, ..features(0, 1, 48) }
}

#[test]
fn what_all_have_is_a_part_of_each() {
    let (one, other) = (features(1 << 25, 0b11, 48), features(1 << 30, 0b10, 40));
    let common = one.common(&other);
    assert_eq!((common.words[0], common.words[12], common.address_bits), (LEVEL_3[0], 0b10, 40));
    assert!(common.missing_in(&one).is_empty() && common.missing_in(&other).is_empty());
    assert_eq!(
        one.missing_in(&other),
        ["aes", "bit 0 of cpuid 0x40000001.0 eax", "48 bits of physical address"]
    );
}

#[test]
fn profiles_are_what_their_names_say() {
    for profile in CpuProfile::ALL {
        assert_eq!(profile.as_str().parse(), Ok(profile));
    }
    assert!("x86-64-v9".parse::<CpuProfile>().is_err());
    let (host, common) = (features(1 << 25, 1, 48), features(0, 1, 40));
    let shown = |profile: CpuProfile| profile.resolve(&host, &common);
    assert_eq!((shown(CpuProfile::Host), shown(CpuProfile::HostCommon)), (host, common));
    let (two, three) = (shown(CpuProfile::Level2), shown(CpuProfile::Level3));
    assert!(two.missing_in(&three).is_empty(), "a higher level has all of the lower one");
    assert_eq!(three.missing_in(&two).first().map(String::as_str), Some("fma"));
    // The features that the psABI lists for v3, under their names in /proc/cpuinfo.
    let lacking = three.missing_in(&two).join(" ");
    assert_eq!(
        lacking,
        "fma movbe xsave avx f16c bmi1 avx2 bmi2 bit 0 of cpuid 0xd.0 eax bit 1 of cpuid 0xd.0 eax bit 2 of cpuid 0xd.0 eax abm"
    );
    assert_eq!((two.words[12], two.address_bits), (1, 40), "the machine's part is common to all hosts");
    let aes = shown(CpuProfile::Level2Aes);
    assert_eq!((aes.missing_in(&two), two.missing_in(&aes)), (vec!["aes".to_owned()], vec![]));
    assert_eq!("x86-64-v2-AES".parse(), Ok(CpuProfile::Level2Aes), "as others write it");
}

#[test]
fn what_came_later_is_shown_only_if_all_hosts_have_told_it() {
    const RDCL_NO: u64 = 1;
    let vnni = 1 << 4;
    let (new, newer) = (later([vnni, CET_STATES], RDCL_NO), later([vnni | 1 << 10, CET_STATES], !0));
    let common = new.common(&newer);
    assert_eq!(common.later.words, new.later.words);
    assert_eq!(common.later.arch_capabilities, RDCL_NO | ARCH_CAPABILITIES_WEAK);
    assert_eq!(common.missing_in(&new), Vec::<String>::new(), "a weakness is nothing that a host lacks");
    let old = features(0, 1, 48);
    assert!(new.common(&old).later.is_none(), "one host knows nothing of it");
    assert_eq!(new.missing_in(&old), ["avx_vnni_int8", "cet_u", "cet_s", "bit 0 of ARCH_CAPABILITIES"]);
}

#[test]
fn a_level_protects_guests_by_shadow_stacks_where_their_state_is_saved() {
    let shown = |mut host: CpuFeatures| {
        host.words[4] |= SHADOW_STACKS;
        let level = CpuProfile::Level3.resolve(&host, &host);
        (level.words[4] & SHADOW_STACKS, level.later.words)
    };
    assert_eq!(shown(later([1 << 4, CET_STATES], 0)), (SHADOW_STACKS, [0, CET_STATES]));
    assert_eq!(shown(features(0, 1, 48)), (0, [0, 0]), "as hosts of the first release decide it");
}

#[test]
fn features_without_later_ones_are_written_as_the_first_release_does() {
    let old = features(0, 1, 48);
    let released = postcard::to_vec(&(old.words, old.address_bits)).unwrap();
    assert_eq!(postcard::to_vec(&old).unwrap(), released);
    assert!(postcard::to_vec(&later([1, 2], 1 << 62)).unwrap().len() > released.len());
}

#[test]
fn a_guest_keeps_its_rate_where_it_is_the_same_or_can_be_scaled() {
    let host = |tsc_khz, scales_tsc| HostCpu { tsc_khz, scales_tsc, ..HostCpu::default() };
    assert!(host(2_000_000, false).keeps_tsc_at(&host(2_000_400, false)));
    assert!(!host(2_000_000, false).keeps_tsc_at(&host(2_100_000, false)));
    assert!(host(2_000_000, false).keeps_tsc_at(&host(2_100_000, true)));
    assert!(host(0, false).keeps_tsc_at(&host(2_100_000, false)));
}

#[test]
fn an_old_host_lacks_a_level() {
    let old = CpuFeatures { words: LEVEL_2, address_bits: 40, ..CpuFeatures::default() };
    let shown = CpuProfile::Level3.resolve(&old, &old);
    assert!(shown.missing_in(&old).contains(&"avx2".to_owned()));
    assert!(CpuProfile::HostCommon.resolve(&old, &old).missing_in(&old).is_empty());
}

#[test]
fn a_level_keeps_all_of_its_own_features_in_the_consistent_model() {
    let none = CpuFeatures::default();
    for profile in [CpuProfile::Level2, CpuProfile::Level2Aes, CpuProfile::Level3] {
        assert_eq!(
            profile.resolve_consistent(&none, &none, None),
            profile.resolve(&none, &none),
            "{profile}"
        );
    }
}

#[test]
fn a_cpu_level_raises_a_lower_profile_and_takes_nothing_from_a_higher_one() {
    let host = features(1 << 25 | 1 << 30, 1, 48);
    let shown = |profile: CpuProfile, level| profile.resolve_consistent(&host, &host, level);
    let raised = shown(CpuProfile::Level2Aes, Some(CpuLevel::V3));
    assert_eq!(raised.missing_in(&shown(CpuProfile::Level3, None)), ["aes"]);
    assert!(shown(CpuProfile::Level3, None).missing_in(&raised).is_empty());
    assert_eq!(shown(CpuProfile::HostCommon, Some(CpuLevel::V3)), host);
    assert_eq!("X86-64-V3".parse(), Ok(CpuLevel::V3));
    assert!("host".parse::<CpuLevel>().is_err());
}

#[test]
fn mitigations_are_common_to_all_hosts_and_absent_below_level_6() {
    let with = |words, arch| CpuFeatures { mitigations: Mitigations { words }, ..later([0, 0], arch) };
    let (genoa, milan) = (with([0, 0x165, 6], 1), with([0, 0x65, 6], 1 | ARCH_CAPABILITIES_RSBA));
    assert_eq!(genoa.common(&milan), milan);
    assert_eq!(genoa.missing_in(&milan), ["autoibrs"]);
    assert_eq!(with([1, 0, 0], 1).missing_in(&genoa), ["bit 0 of cpuid 0x7.2 edx"]);
    assert_eq!(milan.without_mitigations(), later([0, 0], 1));
}
